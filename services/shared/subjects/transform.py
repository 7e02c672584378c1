"""Checks subject mappings and imports, so that an error can name the file and line or the API request.

The engine's compiler holds the rules and nats-server's messages. It is imported on first use, so that the supervisor
loads the engine only for a configuration that has a mapping or an import.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count
from typing import Final, Protocol

from natsfleet.shared.subjects.tokens import wildcard_count
from natsfleet.shared.wire.integers import parse_int64

TOKENS_MAX: Final = 255
WEIGHT_MAX: Final = 100


class Destination(Protocol):
    """A mapping destination from the config file or a JWT."""

    @property
    def subject(self) -> str:
        """The destination subject, which may use `$n` and mapping functions."""

    @property
    def weight(self) -> int:
        """The percentage of messages sent here."""

    @property
    def cluster(self) -> str:
        """The cluster this destination applies to; empty for the default."""


def find_mapping_error(*, source: str, destinations: Iterable[Destination]) -> str | None:
    """Return the first error in a mapping, or None. The caller adds the context."""
    from natsfleet.shared.engine.native import Mappings
    from natsfleet.shared.engine.rule_specs import DestinationSpec, MappingSpec

    specs = [
        DestinationSpec(
            _encode(to.subject), to.weight if 0 <= to.weight <= WEIGHT_MAX else WEIGHT_MAX + 1, _encode(to.cluster)
        )
        for to in destinations
    ]
    try:
        if specs:
            Mappings([MappingSpec(_encode(source), specs)], "")
    except ValueError as error:
        return str(error)
    return None


def find_transform_error(*, source: str, destination: str) -> str | None:
    """Return why `source` cannot be mapped to `destination`, or None if it can."""
    from natsfleet.shared.engine.native import find_transform_error

    return find_transform_error(_encode(source), _encode(destination))


def find_import_error(*, subject: str, to: str) -> str | None:
    """Return why `subject` cannot be imported as `to`, or None if it can.

    `to` must reference each wildcard exactly once, by number (see `number_wildcards`).
    """
    error = find_transform_error(source=subject, destination=to)
    if error is not None:
        return error
    # Requests are mapped in reverse, so such a token would be read as a wildcard reference.
    if any(_is_reference(token) for token in subject.split(".")):
        return "invalid subject"
    used: list[int] = []
    for token in to.split("."):
        if (number := find_reference(token)) is not None:
            used.append(number)
        elif _is_braced(token):
            reason = "the only mapping function allowed for import transforms is {{Wildcard()}}"
            return f"invalid mapping destination: {reason} in {token}"
    if set(used) != set(range(1, wildcard_count(subject) + 1)):
        return f"invalid mapping destination: not using all of the token wildcard(s) in {to}"
    if len(set(used)) < len(used):
        return f"invalid mapping destination: a token wildcard is used twice in {to}"
    return None


def find_reference(token: str) -> int | None:
    """Return the number in `$n` or `{{wildcard(n)}}`, or None for any other token."""
    from natsfleet.shared.engine.native import find_wildcard_reference

    return find_wildcard_reference(_encode(token))


def number_wildcards(pattern: str) -> str:
    """Replace each `*` with `$1`, `$2` and so on."""
    numbers = count(1)
    return ".".join(f"${next(numbers)}" if token == "*" else token for token in pattern.split("."))


def local_filter(to: str) -> str:
    """Convert an import's `to` to a filter by replacing wildcard references with `*`."""
    return ".".join("*" if _is_reference(token) else token for token in to.split("."))


def _is_reference(token: str) -> bool:
    return _is_braced(token) or (token.startswith("$") and parse_int64(token[1:]) is not None)


def _is_braced(token: str) -> bool:
    return len(token) > 4 and token.startswith("{{") and token.endswith("}}")


def _encode(text: str) -> bytes:
    """Encode text that may not be valid Unicode, which a later check reports."""
    return text.encode(errors="surrogatepass")
