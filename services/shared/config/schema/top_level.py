"""Top-level options, and conversion of a parsed config to `Options`.

Every option that nats-server accepts is either converted or rejected with a reason (see `unsupported`). Any other key
is an unknown field.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import Diagnostics
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.node import Options, find_connect_limit
from natsfleet.shared.config.schema.rules import (
    Entry,
    SchemaContext,
    as_map,
    as_string,
    boolean,
    derive_table,
    find_parser,
    go_type,
    host_port,
    integer,
    read_block,
    string,
    table,
)
from natsfleet.shared.config.schema.unsupported import ignored
from natsfleet.shared.config.syntax.includes import ReadFile
from natsfleet.shared.config.syntax.values import ConfigMap
from natsfleet.shared.config.units import SECOND, DurationError, parse_duration_ns
from natsfleet.shared.wire.times import format_go_duration

if TYPE_CHECKING:
    from natsfleet.shared.config.jwt.pushed_accounts import ReadStoredJwts

_LAME_DUCK_MIN_NS: Final = 30 * SECOND
_SUB_TOKENS_MAX: Final = 255


def build_options(
    config: ConfigMap, *, file: str, read_file: ReadFile, base: Options, read_stored_jwts: ReadStoredJwts
) -> tuple[Options, Diagnostics]:
    """Apply `config` to `base`, and return the result with all errors and warnings."""
    diagnostics = Diagnostics()
    if not config:
        diagnostics.warn_empty(file)
    context = SchemaContext(diagnostics=diagnostics, read_file=read_file)
    fields = read_block(config, _RULES, context)
    fields["ignored_options"] = tuple(dict.fromkeys(context.ignored_options))
    fields["file_warnings"] = tuple(dict.fromkeys((*base.file_warnings, *context.replacements)))
    options = apply_fields(base, fields)
    if options.fleet.issuers:
        options = _with_room_for_tokens(options, is_set=bool(fields.get("max_control_line_bytes")))
    if options.operators.enabled:
        from natsfleet.shared.config.jwt.pushed_accounts import with_pushed_accounts
        from natsfleet.shared.config.jwt.trusted_accounts import with_operator_defaults, with_trusted_accounts

        options = with_trusted_accounts(with_pushed_accounts(with_operator_defaults(options), read_stored_jwts))
    return options, diagnostics


def _with_room_for_tokens(options: Options, *, is_set: bool) -> Options:
    """Raise the default of `max_control_line`, or warn about a value that is too low for the largest tokens."""
    from natsfleet.shared.config.options.issuers import CONTROL_LINE_BYTES

    if not is_set:
        options = replace(options, max_control_line_bytes=CONTROL_LINE_BYTES)
    name, limit_bytes = find_connect_limit(options)
    if limit_bytes >= CONTROL_LINE_BYTES:
        return options
    warning = (
        f"{name} is {limit_bytes}, so longer tokens of issuers cannot log in; "
        f"remove it, or set it to {CONTROL_LINE_BYTES}"
    )
    return replace(options, file_warnings=(*options.file_warnings, warning))


# Converters for top-level options.


def _listen(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"host": host, "port": port}


def _http(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"http_host": host, "http_port": port}


def _https(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"http_host": host, "https_port": port}


def _verbose(entry: Entry) -> dict[str, object]:
    verbose = boolean(entry)
    return {"log.trace_verbose": verbose, "log.trace": verbose}


def _headers(entry: Entry) -> dict[str, object]:
    headers = boolean(entry)
    return {"log.trace_headers": headers, "log.trace": headers}


def parse_server_name(entry: Entry) -> str:
    name = string(entry)
    if " " in name:
        raise entry.error("server name cannot contain spaces")
    return name


def parse_server_tags(entry: Entry) -> tuple[str, ...]:
    match entry.value.data:
        case str():
            tags = [entry.value.data]
        case list():
            tags = [element.data for element in entry.value.data if isinstance(element.data, str)]
            if len(tags) != len(entry.value.data):
                raise entry.error("error parsing tags: unsupported type *conf.token where string is expected")
        case other:
            raise entry.error(f"error parsing tags: unsupported type {go_type(other)}")
    return tuple(dict.fromkeys(tag.strip().lower() for tag in tags if tag.strip()))


def parse_server_metadata(entry: Entry) -> dict[str, str]:
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error parsing metadata: unsupported type {go_type(entry.value.data)}")
    return {key: as_string(value) for key, value in as_map(entry.value).items()}


def parse_max_connections(entry: Entry) -> int:
    return max(0, integer(entry))


def parse_max_sub_tokens(entry: Entry) -> int:
    tokens = integer(entry)
    if tokens > _SUB_TOKENS_MAX:
        raise entry.error(f"{entry.key} value is too big")
    if tokens <= 0:
        raise entry.error(f"{entry.key} value can not be negative")
    return tokens


def _strict_duration(entry: Entry) -> int:
    try:
        return parse_duration_ns(string(entry))
    except DurationError as error:
        raise entry.error(f"error parsing {entry.key.lower()}: {error}") from None


def parse_lame_duck_duration(entry: Entry) -> int:
    duration_ns = _strict_duration(entry)
    if duration_ns < _LAME_DUCK_MIN_NS:
        raise entry.error(f"invalid lame_duck_duration of {format_go_duration(duration_ns)}, minimum is 30 seconds")
    return duration_ns


def parse_lame_duck_grace_period(entry: Entry) -> int:
    grace_ns = _strict_duration(entry)
    if grace_ns < 0:
        raise entry.error("invalid lame_duck_grace_period, needs to be positive")
    return grace_ns


def parse_system_account(entry: Entry) -> str:
    if not isinstance(entry.value.data, str):
        raise entry.error("system account name must be a string")
    return entry.value.data


_RULES: Final = derive_table(Options) | table(
    ("trace_verbose", "*", _verbose),
    ("trace_headers", "*", _headers),
    ("listen", "*", _listen),
    ("http", "*", _http),
    ("https", "*", _https),
    ("prof_block_rate", "*", ignored(integer, "there is no block profile")),
    ("operator operators root roots root_operator root_operators", "*", find_parser("operators.parse_operators")),
    ("allowed_algorithms", "*", find_parser("operators.check_allowed_algorithms")),
    ("resolver account_resolver accounts_resolver", "*", find_parser("operators.parse_resolver")),
    ("jetstream", "*", find_parser("jetstream.parse_jetstream")),
)
