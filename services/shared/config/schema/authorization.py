"""Schema of the `authorization` block with its `auth_callout`, of user lists, and of the trusted `proxies`.

Usernames and nkeys must be unique across the whole file.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import apply_fields
from natsfleet.shared.config.options.authorization import (
    AuthorizationOptions,
    CalloutOptions,
    ProxiesOptions,
    UserOptions,
)
from natsfleet.shared.config.schema.rules import (
    Entry,
    SchemaContext,
    as_map,
    as_string,
    derive_table,
    expect_list,
    expect_map,
    format_value,
    last_position,
    login_timeout,
    read_block,
    read_record,
    string,
    string_or_list,
    table,
)
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.wire.quote import quote

CONNECTION_TYPES: Final = frozenset(
    ("STANDARD", "WEBSOCKET", "LEAFNODE", "LEAFNODE_WS", "MQTT", "MQTT_WS", "IN_PROCESS")
)
_NO_USER: Final = UserOptions()


def parse_proxies(entry: Entry) -> ProxiesOptions:
    """Parse the block, reporting each invalid key.

    Any kind of public nkey is accepted. Entries without a key are rejected later by `validation`.
    """
    return read_record(entry, ProxiesOptions(), _PROXIES_RULES, expected="expected proxies to be a map/struct")


def parse_trusted(entry: Entry) -> tuple[str, ...]:
    keys: list[str] = []
    for element in expect_list(entry.value, "expected proxies' trusted field to be an array"):
        with entry.context.diagnostics.collecting():
            block = expect_map(element, "expected proxies' trusted entry to be a map/struct")
            keys.append(str(read_block(block, _ENTRY_RULES, entry.context).get("key", "")))
    return tuple(keys)


def _key(entry: Entry) -> str:
    key = string(entry)
    if not is_public(key):
        raise entry.error(f"invalid proxy key {quote(key)}")
    return key


_ENTRY_RULES: Final = table(("key public_key", "key", _key))
_PROXIES_RULES: Final = derive_table(ProxiesOptions)


def parse_auth_callout(entry: Entry) -> CalloutOptions:
    block, diagnostics = entry.value.data, entry.context.diagnostics
    if not isinstance(block, dict):
        raise entry.error(f"Expected authorization callout to be a map/struct, got {format_value(block)}")
    errors_before = diagnostics.error_count
    options = apply_fields(CalloutOptions(), read_block(block, _CALLOUT_RULES, entry.context))
    if diagnostics.error_count == errors_before:
        at = last_position(block, entry.value.at)
        if not options.issuer:
            diagnostics.add_error("Authorization callouts require an issuer to be specified", at=at)
        elif not options.auth_users:
            diagnostics.add_error("Authorization callouts require authorized users to be specified", at=at)
    return options if options.account else replace(options, account=CalloutOptions().account)


_POST_QUANTUM_CHARS_MIN: Final = 1000
"""The public keys of ML-DSA and X-Wing have over 1,200 bytes."""


def parse_issuer(entry: Entry) -> str:
    return _public_key(entry, KeyKind.ACCOUNT, expected="user to be a valid public account nkey")


def parse_xkey(entry: Entry) -> str:
    return _public_key(entry, KeyKind.CURVE, expected="xkey to be a valid public xkey")


def _public_key(entry: Entry, kind: KeyKind, *, expected: str) -> str:
    key = string(entry)
    if len(key) > _POST_QUANTUM_CHARS_MIN:
        raise entry.error(f"Expected callout {expected}; post-quantum keys (ML-DSA and X-Wing) are not supported")
    if not is_public(key, kind):
        raise entry.error(f"Expected callout {expected}, got {'a seed' if key.startswith('S') else quote(key)}")
    return key


def parse_names(entry: Entry) -> tuple[str, ...]:
    elements = expect_list(entry.value, f"Expected {entry.key.lower()} field to be an array")
    return tuple(as_string(element) for element in elements)


_CALLOUT_RULES: Final = derive_table(CalloutOptions)


def parse_authorization(entry: Entry) -> AuthorizationOptions:
    """Parse the `authorization` block and apply its default permissions to the users."""
    block = as_map(entry.value)
    fields = read_block(block, _RULES, entry.context)
    has_users = "users" in fields or bool(entry.context.users or entry.context.nkeys)
    options = apply_fields(AuthorizationOptions(defined=True), fields)
    if (options.user or options.password) and options.token:
        raise entry.error("Cannot have a user/pass and token")
    if has_users and options.user:
        raise entry.error("Can not have a single user/pass and a users array")
    if has_users and options.token:
        raise entry.error("Can not have a token and a users array")
    if options.user or options.token:
        entry.context.single_identity = "single user/pass" if options.user else "token"
    register_users(options.users, entry)
    return replace(options, users=with_default_permissions(options.users, options.permissions))


def parse_users(entry: Entry) -> tuple[UserOptions, ...]:
    """Parse a `users` array, reporting each invalid entry."""
    if not isinstance(entry.value.data, list):
        raise entry.error(f"Expected users field to be an array, got {format_value(entry.value.data)}")
    parsed: list[UserOptions] = []
    for element in entry.value.data:
        with entry.context.diagnostics.collecting():
            user = _user(element, entry.context)
            if user is not None:
                parsed.append(user)
    return tuple(parsed)


def register_users(parsed: tuple[UserOptions, ...], entry: Entry) -> None:
    """Record the usernames and nkeys of an entry, rejecting duplicates."""
    context = entry.context
    for user in parsed:
        kind, name, seen = ("nkey", user.nkey, context.nkeys) if user.nkey else ("user", user.user, context.users)
        if name in seen:
            raise entry.error(f"Duplicate {kind} {quote(name)} detected")
        seen.add(name)


def with_default_permissions(parsed: tuple[UserOptions, ...], default: Permissions | None) -> tuple[UserOptions, ...]:
    """Apply `default` to users that have no permissions."""
    if default is None:
        return parsed
    return tuple(user if user.permissions is not None else replace(user, permissions=default) for user in parsed)


def _user(element: Value, context: SchemaContext) -> UserOptions | None:
    """Parse one user. Return None if the entry has errors and no usable name."""
    if not isinstance(element.data, dict):
        raise OptionError(f"Expected user entry to be a map/struct, got {format_value(element.data)}", at=element.at)
    errors_before = context.diagnostics.error_count
    user = apply_fields(_NO_USER, read_block(element.data, _USER_RULES, context))
    if context.diagnostics.error_count > errors_before:
        return user if user.user or user.nkey else None
    if (problem := _find_identity_problem(user)) is not None:
        raise OptionError(problem, at=last_position(element.data, element.at))
    return user


def _find_identity_problem(user: UserOptions) -> str | None:
    if not user.nkey:
        return None if user.user else "User entry requires a user"
    if not is_public(user.nkey, KeyKind.USER):
        return "Not a valid public nkey for a user"
    return "Nkey users do not take usernames or passwords" if user.user or user.password else None


def parse_timeout(entry: Entry) -> int:
    return login_timeout(entry, block_name="authorization")


def parse_connection_types(entry: Entry) -> tuple[str, ...]:
    types = tuple(name.upper() for name in string_or_list(entry, what="allowed connection types"))
    unknown = [name for name in types if name not in CONNECTION_TYPES]
    if unknown:
        raise entry.error(f"invalid connection types [{' '.join(map(quote, unknown))}]")
    return types


_USER_RULES: Final = derive_table(UserOptions)
_RULES: Final = derive_table(AuthorizationOptions)
