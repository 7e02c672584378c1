"""Parses the JSON options of system requests.

Like Go's decoder, this ignores nulls and unknown fields. Errors match Go's messages, which tools may rely on.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from services.shared.wire.untrusted_json import InvalidJsonError, parse_json

FILTERS: Final[Mapping[str, str]] = {
    "server_name": "string",
    "cluster": "string",
    "host": "string",
    "exact_match": "bool",
    "tags": "[]string",
    "domain": "string",
}
"""Server filters accepted by every endpoint."""

_UINT64_MAX: Final = (1 << 64) - 1
_INT64_MAX: Final = (1 << 63) - 1
_REQUEST_BYTES_MAX: Final = 1 << 20
"""Larger requests are rejected without being parsed."""


class OptionsError(Exception):
    """A malformed request. The message becomes the description of a 400 error."""


def parse_request_options(body: bytes, *, kind: str, field_types: Mapping[str, str]) -> dict[str, Any]:
    """Return the options present in `body`, which may be empty. Raise OptionsError if it is malformed.

    `field_types` maps option names to Go types. `kind` is the Go struct name used in errors.
    """
    if not body:
        return {}
    if len(body) > _REQUEST_BYTES_MAX:
        raise OptionsError(f"request of {len(body)} bytes exceeds the limit of {_REQUEST_BYTES_MAX}")
    try:
        value = parse_json(body)
    except InvalidJsonError as error:
        raise OptionsError(str(error)) from error
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise OptionsError(f"json: cannot unmarshal {_kind_of(value)} into Go value of type server.{kind}")
    return {
        name: option for name, option in value.items() if _check_field(name, option, kind=kind, field_types=field_types)
    }


def _check_field(name: str, option: object, *, kind: str, field_types: Mapping[str, str]) -> bool:
    expected = field_types.get(name)
    if expected is None or option is None:
        return False
    if not _has_type(option, expected):
        actual = _kind_of(option)
        if isinstance(option, int | float) and not isinstance(option, bool) and "int" in expected:
            actual = f"number {option}"
        type_name = expected.rpartition(":")[2]
        raise OptionsError(f"json: cannot unmarshal {actual} into Go struct field {kind}.{name} of type {type_name}")
    return True


def _has_type(option: object, expected: str) -> bool:
    match expected.partition(":")[0]:
        case "string":
            return isinstance(option, str)
        case "bool":
            return isinstance(option, bool)
        case "int":
            return _is_int(option) and -_INT64_MAX - 1 <= option <= _INT64_MAX  # type: ignore[operator]
        case "uint64":
            return _is_int(option) and 0 <= option <= _UINT64_MAX  # type: ignore[operator]
        case "[]string":
            return isinstance(option, list) and all(isinstance(entry, str) for entry in option)
        case "map":
            return isinstance(option, dict)
    raise ValueError(f"unknown option type {expected!r}")


def _is_int(option: object) -> bool:
    return isinstance(option, int) and not isinstance(option, bool)


def _kind_of(value: object) -> str:
    match value:
        case str():
            return "string"
        case bool():
            return "bool"
        case int() | float():
            return "number"
        case list():
            return "array"
        case _:
            return "object"


def matches_filters(
    filters: Mapping[str, Any], *, name: str, cluster: str, host: str, tags: tuple[str, ...], domain: str
) -> bool:
    """Return whether a server matches the request's filters."""
    exact = filters.get("exact_match", False)
    for expected, actual in (
        (filters.get("server_name", ""), name),
        (filters.get("cluster", ""), cluster),
        (filters.get("host", ""), host),
    ):
        if expected and (expected != actual if exact else expected not in actual):
            return False
    folded = {tag.casefold() for tag in tags}
    if any(tag.casefold() not in folded for tag in filters.get("tags", ())):
        return False
    return filters.get("domain", "") in ("", domain)
