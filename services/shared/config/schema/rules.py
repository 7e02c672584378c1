"""Table-driven conversion of config blocks.

Each block has a table that maps option names to rules. `derive_table` builds it from the declarations of a record, and
`table` has the keys that do not set exactly one field of it. A rule whose field is `*` sets several fields, or none.
`read_block` applies the rules in file order and continues after an error, so that one pass reports every problem.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import cache
from importlib import import_module
from typing import Final, NamedTuple, get_args

from msgspec import Struct

from natsfleet.shared.config.errors import Diagnostics, OptionError, Position
from natsfleet.shared.config.nested_fields import Fields, Record, apply_fields
from natsfleet.shared.config.options.fields import Group, Option, read_declarations
from natsfleet.shared.config.syntax.includes import ReadFile
from natsfleet.shared.config.syntax.parser import describe_replacement, is_same_data
from natsfleet.shared.config.syntax.values import ConfigMap, Data, Date, Value
from natsfleet.shared.config.units import (
    INT32_MAX,
    SECOND,
    DurationError,
    format_float,
    parse_duration_ns,
    seconds_to_ns,
)
from natsfleet.shared.config.urls import split_host_port
from natsfleet.shared.wire.quote import quote

_PORT = re.compile(r"[+-]?[0-9]{1,18}")
DEFAULT_HOST: Final = "0.0.0.0"
GLOBAL_ACCOUNT: Final = "$G"
_MULTIPLE_FIELDS: Final = "*"
_WRITE_TIMEOUTS: Final = ("default", "close", "retry")


class SchemaContext:
    """State shared while converting one config file."""

    def __init__(self, *, diagnostics: Diagnostics, read_file: ReadFile) -> None:
        self.diagnostics = diagnostics
        self.read_file = read_file
        self.users: set[str] = set()
        self.nkeys: set[str] = set()
        self.single_identity = ""  # "single user/pass" or "token", if the authorization block sets one.
        self.store_dir_seen = False
        self.account = GLOBAL_ACCOUNT  # The account whose block is being read.
        self.ignored_options: list[str] = []
        self.replacements: list[str] = []  # Warnings about options that another spelling or option overrides.


class Entry(Struct, frozen=True):
    """A key, in its original case, and its value."""

    key: str
    value: Value
    context: SchemaContext

    def error(self, message: str) -> OptionError:
        """Build an error at this entry's position."""
        return OptionError(message, at=self.value.at)


Converter = Callable[[Entry], object]


class Rule(Struct, frozen=True):
    """The target field and converter for an option."""

    field: str
    convert: Converter


Table = Mapping[str, Rule]
UnknownFieldHandler = Callable[[Entry], None]


def table(*rows: tuple[str, str, Converter]) -> dict[str, Rule]:
    """Build a table from `("name alias alias", field, converter)` rows."""
    return {name: Rule(field, convert) for names, field, convert in rows for name in names.split()}


def derive_table(record: type[Struct]) -> dict[str, Rule]:
    """Build a table from the declarations of a record's fields."""
    rules: dict[str, Rule] = {}
    for field, declaration in read_declarations(record).items():
        if isinstance(declaration, Option):
            rules |= table((declaration.names, field, find_parser(declaration.parser)))
        elif isinstance(declaration, Group):
            group = get_args(record.__annotations__[field])[0]
            for name, rule in derive_table(group).items():
                rules[name] = Rule(f"{field}.{rule.field}", rule.convert)
    return rules


def find_parser(reference: str) -> Converter:
    """Return the converter that a declaration names. Another module is imported only when the converter is called."""
    if "." not in reference:
        return import_parser(reference)
    return lambda entry: import_parser(reference)(entry)


@cache
def import_parser(reference: str) -> Converter:
    module, _, function = reference.rpartition(".")
    parser: Converter = getattr(import_module(f"{__package__}.{module or 'rules'}"), function)
    return parser


def unknown_field(entry: Entry) -> None:
    """Reject an unknown key, unless it is used as a variable."""
    if not entry.value.referenced:
        raise entry.error(f"unknown field {quote(entry.key)}")


def unknown_field_in(place: str) -> UnknownFieldHandler:
    """Like `unknown_field`, for the blocks in which nats-server's message ends with the `place`."""

    def reject(entry: Entry) -> None:
        if not entry.value.referenced:
            raise entry.error(f"Unknown field {quote(entry.key)} {place}")

    return reject


def read_block(
    block: ConfigMap, rules: Table, context: SchemaContext, *, unknown: UnknownFieldHandler = unknown_field
) -> Fields:
    """Convert a block to fields. Invalid entries are reported and omitted."""
    fields: Fields = {}
    origins: dict[str, Entry] = {}
    for key, value in block.items():
        entry = Entry(key, value, context)
        rule = rules.get(key) or rules.get(key.lower())
        try:
            if rule is None:
                unknown(entry)
                continue
            converted = rule.convert(entry)
        except OptionError as error:
            context.diagnostics.add_error(error.message, at=error.at)
            continue
        if (field := rule.field) not in origins and field != _MULTIPLE_FIELDS:
            fields[field], origins[field] = converted, entry
            continue
        settings = (
            converted if rule.field == _MULTIPLE_FIELDS and isinstance(converted, dict) else {rule.field: converted}
        )
        for field, setting in settings.items():
            origin = origins.get(field)
            if origin is not None and fields[field] != setting and _states(origin, fields[field], rules):
                warn_replaced(entry, origin.value)
            fields[field], origins[field] = setting, entry
    return fields


def read_record(entry: Entry, default: Record, rules: Table, *, expected: str) -> Record:
    """Return `default` with the fields of the entry's block. `expected` starts the error if it is no block."""
    return apply_fields(default, read_block(expect_map(entry.value, expected), rules, entry.context))


def _states(entry: Entry, setting: object, rules: Table) -> bool:
    """Return whether the entry asks for a setting. `listen: 4222` also sets the host, but only to its default."""
    if rules[entry.key.lower()].field != _MULTIPLE_FIELDS or isinstance(entry.value.data, dict):
        return True
    return bool(setting) and not (isinstance(setting, str) and isinstance(entry.value.data, int))


def warn_replaced(entry: Entry, replaced: Value) -> None:
    """Warn that `entry` overrides a value with another key, unless that is a variable or the same."""
    if not replaced.referenced and not is_same_data(replaced.data, entry.value.data):
        entry.context.replacements.append(describe_replacement(entry.key, entry.value, replaced))


def by_lower_case_key(entry: Entry) -> ConfigMap:
    """Return the entries of a block that has no table, and warn about keys that differ only in letter case."""
    values: ConfigMap = {}
    for key, value in as_map(entry.value).items():
        if key.lower() in values:
            warn_replaced(Entry(key, value, entry.context), values[key.lower()])
        values[key.lower()] = value
    return values


# Go type names and formatting, for error messages.

_GO_TYPES: Final = (
    (bool, "bool"),
    (int, "int64"),
    (float, "float64"),
    (str, "string"),
    (list, "[]interface {}"),
    (dict, "map[string]interface {}"),
    (Date, "time.Time"),
)


def go_type(data: Data) -> str:
    """Return the Go type name used in nats-server's messages."""
    return next(name for kind, name in _GO_TYPES if isinstance(data, kind))


def format_value(data: Data) -> str:
    """Format a value like Go's %v."""
    match data:
        case bool():
            return "true" if data else "false"
        case float():
            return format_float(data)
        case list():
            return f"[{' '.join(format_value(element.data) for element in data)}]"
        case dict():
            return f"map[{' '.join(f'{key}:{format_value(data[key].data)}' for key in sorted(data))}]"
        case Date():
            return f"{data.text[:10]} {data.text[11:19]} +0000 UTC"
    return str(data)


def wrong_type(value: Value, expected: str) -> OptionError:
    """Build Go's type assertion error for a value that is not of type `expected`."""
    return OptionError(f"interface conversion: interface {{}} is {go_type(value.data)}, not {expected}", at=value.at)


def expect_map(value: Value, expected: str) -> ConfigMap:
    if isinstance(value.data, dict):
        return value.data
    raise OptionError(f"{expected}, got {go_type(value.data)}", at=value.at)


def expect_list(value: Value, expected: str) -> list[Value]:
    if isinstance(value.data, list):
        return value.data
    raise OptionError(f"{expected}, got {go_type(value.data)}", at=value.at)


# Converters. A type mismatch raises the `wrong_type` error.


def as_string(value: Value) -> str:
    if isinstance(value.data, str):
        return value.data
    raise wrong_type(value, "string")


def as_integer(value: Value) -> int:
    if isinstance(value.data, int) and not isinstance(value.data, bool):
        return value.data
    if isinstance(value.data, float):
        raise OptionError(f"expected a whole number of at most 64 bits, got {value.data!r}", at=value.at)
    raise wrong_type(value, "int64")


def as_map(value: Value) -> ConfigMap:
    if isinstance(value.data, dict):
        return value.data
    raise wrong_type(value, "map[string]interface {}")


def as_list(value: Value) -> list[Value]:
    if isinstance(value.data, list):
        return value.data
    raise wrong_type(value, "[]interface {}")


def as_boolean(value: Value) -> bool:
    if isinstance(value.data, bool):
        return value.data
    raise wrong_type(value, "bool")


def string(entry: Entry) -> str:
    return as_string(entry.value)


def integer(entry: Entry) -> int:
    return as_integer(entry.value)


def boolean(entry: Entry) -> bool:
    return as_boolean(entry.value)


def string_or_list(entry: Entry, *, what: str) -> tuple[str, ...]:
    """Convert one string or an array of them. `what` names the option in errors."""
    data = entry.value.data
    if isinstance(data, str):
        return (data,)
    if not isinstance(data, list):
        raise entry.error(f"error parsing {what}: unsupported type {go_type(data)}")
    for element in data:
        if not isinstance(element.data, str):
            raise OptionError(f"error parsing {what}: unsupported type in array {go_type(element.data)}", at=element.at)
    return tuple(map(as_string, data))


def int32(entry: Entry) -> int:
    """Convert an integer of at most `INT32_MAX`."""
    number = as_integer(entry.value)
    if number > INT32_MAX:
        raise entry.error(f"{entry.key} value is too big")
    return number


def duration(entry: Entry) -> int:
    """Convert a duration to nanoseconds. A bare integer is read as seconds, with a warning."""
    value, name = entry.value, entry.key.lower()
    if isinstance(value.data, str):
        try:
            return parse_duration_ns(value.data)
        except DurationError as error:
            raise entry.error(f"error parsing {name}: {error}") from None
    entry.context.diagnostics.warn(name, f"{name} should be converted to a duration", at=value.at)
    return seconds_to_ns(as_integer(value))


def write_timeout(entry: Entry) -> str:
    """Convert the policy for connections that miss the write deadline."""
    policy = string(entry)
    if policy not in _WRITE_TIMEOUTS:
        raise entry.error("write_timeout must be 'default', 'close' or 'retry'")
    return policy


class HostPort(NamedTuple):
    """A listen address. An empty host selects the default."""

    host: str
    port: int


def host_port(entry: Entry) -> HostPort:
    """Convert a `listen` value: a port or `"host:port"`."""
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return HostPort("", data)
    if not isinstance(data, str):
        raise entry.error(f"expected port or host:port, got {go_type(data)}")
    split = split_host_port(data)
    if split is None:
        raise entry.error(f"could not parse address string {quote(data)}")
    host, port = split
    if not _PORT.fullmatch(port):
        raise entry.error(f"could not parse port {quote(port)}")
    return HostPort(host, int(port))


def listen(entry: Entry) -> Fields:
    """Convert the `listen` option of a block that binds all interfaces by default."""
    host, port = host_port(entry)
    return {"host": host or DEFAULT_HOST, "port": port}


def login_timeout(entry: Entry, *, block_name: str) -> int:
    """Like `seconds_or_duration`, with a warning above one minute, which usually indicates an unquoted duration."""
    timeout_ns = seconds_or_duration(entry, block_name=block_name)
    if timeout_ns <= 60 * SECOND:
        return timeout_ns
    entry.context.diagnostics.warn(
        entry.key.lower(),
        f"timeout of {format_value(entry.value.data)} ({timeout_ns / SECOND:.6f} seconds) is "
        f"high, consider keeping it under "
        "60 seconds. possibly caused by unquoted duration; use '1m' instead of 1m, for example",
        at=entry.value.at,
    )
    return timeout_ns


def seconds_or_duration(entry: Entry, *, block_name: str) -> int:
    """Convert seconds or a duration string to nanoseconds. `block_name` is used in errors."""
    data = entry.value.data
    if isinstance(data, str):
        try:
            return parse_duration_ns(data)
        except DurationError as error:
            raise entry.error(f"error parsing {block_name} config, 'timeout' {error}") from None
    if isinstance(data, int | float) and not isinstance(data, bool):
        return seconds_to_ns(data)
    raise entry.error(f"error parsing {block_name} config, 'timeout' wrong type")


def authorization_timeout(entry: Entry) -> int:
    return seconds_or_duration(entry, block_name="authorization")


def store_dir(entry: Entry) -> str:
    if entry.context.store_dir_seen:
        raise entry.error("Duplicate 'store_dir' configuration")
    entry.context.store_dir_seen = True
    return string(entry)


def last_position(block: ConfigMap, default: Position) -> Position:
    """Return the position of the block's last value, where nats-server reports block-level errors."""
    return next(reversed(block.values())).at if block else default
