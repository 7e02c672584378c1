"""Schema of the `auth_callout` block."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from services.shared.config.nested_fields import apply_fields
from services.shared.config.options.authorization import CalloutOptions
from services.shared.config.schema.rules import (
    Entry,
    as_string,
    format_value,
    go_type,
    last_position,
    read_block,
    string,
    table,
)
from services.shared.identity.nkeys import KeyKind, is_public
from services.shared.wire.quote import quote


def parse_auth_callout(entry: Entry) -> CalloutOptions:
    block, diagnostics = entry.value.data, entry.context.diagnostics
    if not isinstance(block, dict):
        raise entry.error(f"Expected authorization callout to be a map/struct, got {format_value(block)}")
    errors_before = diagnostics.error_count
    options = apply_fields(CalloutOptions(), read_block(block, _RULES, entry.context))
    if diagnostics.error_count == errors_before:
        at = last_position(block, entry.value.at)
        if not options.issuer:
            diagnostics.add_error("Authorization callouts require an issuer to be specified", at=at)
        elif not options.auth_users:
            diagnostics.add_error("Authorization callouts require authorized users to be specified", at=at)
    return options if options.account else replace(options, account=CalloutOptions().account)


def _issuer(entry: Entry) -> str:
    return _public_key(entry, KeyKind.ACCOUNT, expected="user to be a valid public account nkey")


def _xkey(entry: Entry) -> str:
    return _public_key(entry, KeyKind.CURVE, expected="xkey to be a valid public xkey")


def _public_key(entry: Entry, kind: KeyKind, *, expected: str) -> str:
    key = string(entry)
    if not is_public(key, kind):
        raise entry.error(f"Expected callout {expected}, got {'a seed' if key.startswith('S') else quote(key)}")
    return key


def _names(entry: Entry) -> tuple[str, ...]:
    if not isinstance(entry.value.data, list):
        raise entry.error(f"Expected {entry.key.lower()} field to be an array, got {go_type(entry.value.data)}")
    return tuple(as_string(element) for element in entry.value.data)


_RULES: Final = table(
    ("issuer", "issuer", _issuer),
    ("account acc", "account", string),
    ("auth_users users", "auth_users", _names),
    ("xkey key", "xkey", _xkey),
    ("allowed_accounts", "allowed_accounts", _names),
)
