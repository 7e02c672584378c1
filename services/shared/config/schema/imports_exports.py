"""Schema of an account's `exports` and `imports`.

Entries are parsed individually here. `import_validation` checks them against other accounts.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from natsfleet.shared.config.account_hashes import AccountHashError, expand_export, expand_import
from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.imports_exports import (
    Export,
    Import,
    ServiceExport,
    ServiceImport,
    ServiceLatency,
    StreamExport,
    StreamImport,
)
from natsfleet.shared.config.schema.rules import (
    Entry,
    SchemaContext,
    as_list,
    as_string,
    boolean,
    by_lower_case_key,
    expect_list,
    expect_map,
    go_type,
    integer,
    read_block,
    string,
    table,
)
from natsfleet.shared.config.syntax.values import ConfigMap, Value
from natsfleet.shared.config.units import DurationError, parse_duration_ns
from natsfleet.shared.subjects.tokens import has_wildcard
from natsfleet.shared.subjects.transform import number_wildcards
from natsfleet.shared.wire.quote import quote

_NUMBER: Final = re.compile(r"[+-]?[0-9]{1,9}")
RESPONSE_TYPES: Final = {
    "single": "Singleton",
    "singleton": "Singleton",
    "stream": "Streamed",
    "chunk": "Chunked",
    "chunked": "Chunked",
}


def parse_exports(entry: Entry) -> Fields:
    """Parse `exports` into the `stream_exports` and `service_exports` fields."""
    streams: list[StreamExport] = []
    services: list[ServiceExport] = []
    for item in expect_list(entry.value, "Exports should be an array"):
        with entry.context.diagnostics.collecting():
            export = _export(expect_map(item, "Export Items should be a map with type entry"), entry.context)
            if export is None:
                continue
            try:
                export = expand_export(export, entry.context.account)
            except AccountHashError as error:
                raise OptionError(f"Error adding export {quote(export.subject)}: {error}", at=item.at) from None
            if isinstance(export, ServiceExport):
                services.append(export)
            else:
                streams.append(export)
    return {"stream_exports": tuple(streams), "service_exports": tuple(services)}


def parse_imports(entry: Entry) -> Fields:
    """Parse `imports` into the `stream_imports` and `service_imports` fields."""
    streams: list[StreamImport] = []
    services: dict[tuple[str, str], ServiceImport] = {}
    for item in expect_list(entry.value, "Imports should be an array"):
        with entry.context.diagnostics.collecting():
            imported = _import(expect_map(item, "Import Items should be a map with type entry"), entry.context)
            if imported is None:
                continue
            try:
                imported = expand_import(imported, entry.context.account)
            except AccountHashError as error:
                raise OptionError(f"Error adding import {quote(imported.subject)}: {error}", at=item.at) from None
            if isinstance(imported, ServiceImport):
                _check_duplicate(imported, services, item)
                services[imported.account, imported.to] = imported
            else:
                streams.append(imported)
    return {"stream_imports": tuple(streams), "service_imports": tuple(services.values())}


def _values(block: ConfigMap) -> dict[str, Value]:
    return {key.lower(): value for key, value in block.items()}


def _export(block: ConfigMap, context: SchemaContext) -> Export | None:
    errors_before = context.diagnostics.error_count
    fields = read_block(block, _EXPORT_RULES, context)
    if context.diagnostics.error_count > errors_before:
        return None
    values = _values(block)
    kinds = [key for key in values if key in ("stream", "service") and key in fields]
    if len(kinds) > 1:
        first, second = kinds
        message = f"Detected {second} {quote(str(fields[second]))} but already saw a {first}"
        raise OptionError(message, at=values[second].at)
    if not kinds:
        return None
    subject = str(fields.pop(kinds[0]))
    if kinds == ["service"]:
        return apply_fields(ServiceExport(subject=subject), fields)
    for key, value in values.items():
        if key in _RESPONSE_DIRECTIVES:
            raise OptionError("Detected response directive on non-service", at=value.at)
        if key in ("latency", "allow_trace"):
            raise OptionError(f"Detected {key} directive on non-service", at=value.at)
    return apply_fields(StreamExport(subject=subject), fields)


def _import(block: ConfigMap, context: SchemaContext) -> Import | None:
    errors_before = context.diagnostics.error_count
    fields = read_block(block, _IMPORT_RULES, context)
    if context.diagnostics.error_count > errors_before:
        return None
    values = _values(block)
    kinds = [key for key in values if key in ("stream", "service") and key in fields]
    if len(kinds) > 1:
        first, second = kinds
        raise OptionError(f"Detected {second} but already saw a {first}", at=values[second].at)
    if not kinds:
        return None
    source = fields[kinds[0]]
    assert isinstance(source, tuple)
    account, subject = source
    to, prefix = str(fields.get("to", "")), str(fields.get("prefix", ""))
    if kinds == ["service"] and "allow_trace" in values:
        raise OptionError("Detected allow_trace directive on a non-stream", at=values["allow_trace"].at)
    if kinds == ["service"]:
        return ServiceImport(account=account, subject=subject, to=to or subject, share=fields.get("share") is True)
    if to and prefix:
        raise OptionError("Stream import can not have a 'prefix' and a 'to' property", at=values["prefix"].at)
    if has_wildcard(prefix):
        message = f"Error adding stream import {quote(subject)}: stream import prefix can not contain wildcard tokens"
        raise OptionError(message, at=values["prefix"].at)
    if prefix:
        to = f"{prefix.removesuffix('.')}.{number_wildcards(subject)}"
    return StreamImport(
        account=account, subject=subject, to=to or subject, allow_trace=fields.get("allow_trace") is True
    )


def _check_duplicate(imported: ServiceImport, known: Mapping[tuple[str, str], ServiceImport], item: Value) -> None:
    other = known.get((imported.account, imported.to))
    if other is not None:
        raise OptionError(
            f"Duplicate service import subject {quote(imported.to)}, previously used in import for account "
            f"{quote(other.account)}, subject {quote(other.subject)}",
            at=item.at,
        )


def _export_subject(entry: Entry) -> str:
    if not isinstance(entry.value.data, str):
        raise entry.error(f"Expected {entry.key.lower()} name to be string, got {go_type(entry.value.data)}")
    return entry.value.data


def _accounts(entry: Entry) -> tuple[str, ...]:
    return tuple(as_string(element) for element in as_list(entry.value))


def _response_type(entry: Entry) -> str:
    data = entry.value.data
    if not isinstance(data, str):
        raise entry.error(f"Expected response type to be string, got {go_type(data)}")
    known = RESPONSE_TYPES.get(data.lower())
    if known is None:
        raise entry.error(f"Unknown response type: {quote(data)}")
    return known


def _response_threshold(entry: Entry) -> int:
    data = entry.value.data
    expected = "Expected response threshold to be a parseable time duration, got"
    if not isinstance(data, str):
        raise entry.error(f"{expected} {go_type(data)}")
    try:
        threshold_ns = parse_duration_ns(data)
    except DurationError:
        raise entry.error(f"{expected} {quote(data)}") from None
    if threshold_ns < 0:
        raise entry.error(f"{expected} {quote(data)}, which is negative")
    return threshold_ns or ServiceExport(subject="").response_threshold_ns


def _latency(entry: Entry) -> ServiceLatency:
    data = entry.value.data
    if isinstance(data, str):
        return ServiceLatency(results=data)
    if not isinstance(data, dict):
        raise entry.error(f"Expected latency entry to be a map/struct or string, got {go_type(data)}")
    values = by_lower_case_key(entry)
    sampling = _sampling(values["sampling"]) if "sampling" in values else 100
    subject = values.get("subject")
    if subject is None:
        raise entry.error("Latency subject required, but missing")
    if not isinstance(subject.data, str):
        raise OptionError(f"Expected latency subject to be a string, got {go_type(subject.data)}", at=subject.at)
    return ServiceLatency(results=subject.data, sampling=sampling)


def _sampling(value: Value) -> int:
    """Parse a sampling percentage; "headers" becomes 0."""
    match value.data:
        case int() if not isinstance(value.data, bool):
            percent = value.data
        case str():
            if value.data.lower() == "headers":
                return 0
            digits = value.data.removesuffix("%")
            if not _NUMBER.fullmatch(digits):
                reason = f"strconv.Atoi: parsing {quote(digits)}: invalid syntax"
                raise OptionError(f"Failed to parse latency sample: {reason}", at=value.at)
            percent = int(digits)
        case other:
            message = f"Expected latency sample to be a string or map/struct, got {go_type(other)}"
            raise OptionError(message, at=value.at)
    if not 1 <= percent <= 100:
        raise OptionError("bad sampling percentage, should be 1-100", at=value.at)
    return percent


def _source(entry: Entry) -> tuple[str, str]:
    """Parse the account and subject of an import."""
    block = expect_map(entry.value, f"{entry.key.capitalize()} entry should be an account map")
    fields = read_block(block, _SOURCE_RULES, entry.context)
    account, subject = fields.get("account", ""), fields.get("subject", "")
    if not account or not subject:
        raise entry.error("Expect an account name and a subject")
    return str(account), str(subject)


def _token_position(entry: Entry) -> int:
    """As in nats-server, where the position is unsigned, a negative one lies beyond every subject."""
    return integer(entry) % (1 << 64)


_RESPONSE_DIRECTIVES: Final = frozenset(
    ["response", "response_type", "threshold", "response_threshold", "response_max_time", "response_time"]
)
_EXPORT_RULES: Final = table(
    ("stream", "stream", _export_subject),
    ("service", "service", _export_subject),
    ("accounts", "accounts", _accounts),
    ("account_token_position", "account_token_position", _token_position),
    ("response response_type", "response_type", _response_type),
    ("latency", "latency", _latency),
    ("allow_trace", "allow_trace", boolean),
    ("threshold response_threshold response_max_time response_time", "response_threshold_ns", _response_threshold),
)
_IMPORT_RULES: Final = table(
    ("stream", "stream", _source),
    ("service", "service", _source),
    ("prefix", "prefix", string),
    ("to", "to", string),
    ("share", "share", boolean),
    ("allow_trace", "allow_trace", boolean),
)
_SOURCE_RULES: Final = table(
    ("account", "account", string),
    ("subject", "subject", string),
)
