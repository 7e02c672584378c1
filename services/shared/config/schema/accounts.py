"""Schema of the `accounts` block."""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.options.accounts import AccountLimits, AccountOptions, AccountTrace
from natsfleet.shared.config.options.authorization import UserOptions
from natsfleet.shared.config.schema.authorization import parse_users, register_users, with_default_permissions
from natsfleet.shared.config.schema.rules import (
    GLOBAL_ACCOUNT,
    Entry,
    SchemaContext,
    as_integer,
    as_string,
    derive_table,
    find_parser,
    format_value,
    go_type,
    read_block,
    table,
    unknown_field_in,
)
from natsfleet.shared.config.syntax.values import ConfigMap, Value
from natsfleet.shared.config.units import INT32_MAX
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.subjects.tokens import has_wildcard, is_valid_subject
from natsfleet.shared.wire.quote import quote


def parse_account_trace(entry: Entry) -> AccountTrace | None:
    """Parse a destination subject, or a map with `dest` and `sampling`."""
    data = entry.value.data
    if isinstance(data, str):
        return AccountTrace(destination=_destination(entry))
    if not isinstance(data, dict):
        raise entry.error(
            f"Expected account message trace {quote(entry.key)} to be a string or a map/struct, got {go_type(data)}"
        )

    unknown = unknown_field_in(f"parsing account message trace map/struct {quote(entry.key)}")
    rules = table(("dest", "destination", _destination), ("sampling", "sampling", _sampling))
    fields = read_block(data, rules, entry.context, unknown=unknown)
    if "destination" in fields:
        return apply_fields(AccountTrace(destination=""), fields)
    if fields and len(fields) == len(data):
        reason = "Trace destination sampling ignored since no destination was set"
        entry.context.diagnostics.warn_value(reason, at=entry.value.at)
    return None


def _destination(entry: Entry) -> str:
    data = entry.value.data
    if not isinstance(data, str):
        raise entry.error(f"Field {quote(entry.key)} should be a string, got {go_type(data)}")
    if not is_valid_subject(data) or has_wildcard(data):
        raise entry.error(f"Trace destination {quote(data)} is not valid")
    return data


def _sampling(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, str):
        if not re.fullmatch(r"[+-]?[0-9]{1,18}%?", data):
            raise entry.error(f"Invalid trace destination sampling value {quote(data)}")
        data = int(data.removesuffix("%"))
    if not isinstance(data, int) or isinstance(data, bool):
        raise entry.error(
            f"Trace destination sampling field {quote(entry.key)} should be an integer or a percentage, "
            f"got {go_type(data)}"
        )
    if not 1 <= data <= 100:
        raise entry.error(f"Trace destination sampling value {data} is invalid, needs to be [1..100]")
    return data


def parse_accounts(entry: Entry) -> tuple[AccountOptions, ...]:
    """Parse a map of accounts, or an array of names of empty accounts."""
    match entry.value.data:
        case list():
            return _parse_name_list(entry.value.data)
        case dict():
            parsed = _parse_account_map(entry.value.data, entry.context)
            _check_imports_exports(parsed, entry)
            return parsed
        case other:
            raise entry.error(f"Expected accounts to be a map or an array of names, got {go_type(other)}")


def _parse_name_list(elements: list[Value]) -> tuple[AccountOptions, ...]:
    names: dict[str, None] = {}
    for element in elements:
        name = as_string(element)
        _check_name(name, element)
        if name in names:
            raise OptionError(f"Duplicate Account Entry: {name}", at=element.at)
        names[name] = None
    return tuple(AccountOptions(name=name) for name in names)


def _parse_account_map(block: ConfigMap, context: SchemaContext) -> tuple[AccountOptions, ...]:
    parsed: list[AccountOptions] = []
    for name, value in block.items():
        if value.referenced:
            continue  # a variable, such as shared permissions
        with context.diagnostics.collecting():
            if not isinstance(value.data, dict):
                raise OptionError("Expected map entries for accounts", at=value.at)
            _check_name(name, value)
            parsed.append(_account(name, value.data, context))
    return tuple(parsed)


def _check_imports_exports(parsed: tuple[AccountOptions, ...], entry: Entry) -> None:
    """Validate imports and exports together. Like nats-server, report errors at the position of the block."""
    if not any(
        account.stream_exports or account.service_exports or account.stream_imports or account.service_imports
        for account in parsed
    ):
        return
    from natsfleet.shared.config.import_validation import find_import_export_errors

    for error in find_import_export_errors(parsed):
        entry.context.diagnostics.add_error(error, at=entry.value.at)


def _check_name(name: str, value: Value) -> None:
    if name == GLOBAL_ACCOUNT:
        raise OptionError(f"{quote(name)} is a Reserved Account", at=value.at)


def _account(name: str, block: ConfigMap, context: SchemaContext) -> AccountOptions:
    context.account = name
    fields = read_block(block, _RULES, context)
    context.account = GLOBAL_ACCOUNT
    default = fields.pop("default_permissions", None)
    account = apply_fields(AccountOptions(name=name), fields)
    if isinstance(default, Permissions):
        account = replace(account, users=with_default_permissions(account.users, default), default_permissions=default)
    return account


def parse_nkey(entry: Entry) -> str:
    from natsfleet.shared.identity.nkeys import KeyKind, is_public

    data = entry.value.data
    if isinstance(data, str) and is_public(data, KeyKind.ACCOUNT):
        return data
    seen = quote(data) if isinstance(data, str) else format_value(data)
    raise entry.error(f"Not a valid public nkey for an account: {seen}")


def parse_account_users(entry: Entry) -> tuple[UserOptions, ...]:
    parsed = parse_users(entry)
    if parsed and entry.context.single_identity:
        raise entry.error(f"Can not have a {entry.context.single_identity} and accounts")
    register_users(parsed, entry)
    return parsed


def parse_limits(entry: Entry) -> AccountLimits:
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"Expected account limits to be a map/struct, got {format_value(entry.value.data)}")
    fields = read_block(
        entry.value.data, _LIMIT_RULES, entry.context, unknown=unknown_field_in("parsing account limits")
    )
    return apply_fields(AccountLimits(), fields)


def parse_limit(entry: Entry) -> int:
    """Clamp a limit to 32 bits, as nats-server stores it."""
    return min(as_integer(entry.value), INT32_MAX)


_RULES: Final = derive_table(AccountOptions) | table(
    ("exports", "*", find_parser("imports_exports.parse_exports")),
    ("imports", "*", find_parser("imports_exports.parse_imports")),
)
_LIMIT_RULES: Final = derive_table(AccountLimits)
