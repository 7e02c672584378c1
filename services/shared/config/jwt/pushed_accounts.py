"""Merges account JWTs pushed to the resolver with those in `resolver_preload`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeAlias

from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.shared.config.errors import FileError, ValidationError, describe_os_error
from natsfleet.shared.config.jwt.active_accounts import (
    accounts_named_by_links,
    find_active_accounts,
    find_exporters,
    parse_account_jwt,
)
from natsfleet.shared.config.jwt.trusted_accounts import with_trusted_accounts
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import read_issue_time_s, verify_jwt


class StoredJwts(Struct, frozen=True, kw_only=True):
    """JWTs by account: `tokens` and `deleted` from the resolver directory, and the previously `active` ones."""

    tokens: Mapping[str, str] = field(default_factory=dict)
    deleted: Mapping[str, str] = field(default_factory=dict)
    active: Mapping[str, str] = field(default_factory=dict)


ReadStoredJwts: TypeAlias = Callable[[str], StoredJwts]
"""Reads a resolver directory. An empty path or missing directory has no JWTs; other failures raise OSError."""


def with_pushed_accounts(options: Options, read_stored_jwts: ReadStoredJwts) -> Options:
    """Return `options` with the resolver's stored accounts. The most recently issued JWT of an account wins.

    JWTs from untrusted issuers, which a nats-server directory may contain, are ignored. Raise FileError if the
    directory is unreadable, or ValidationError if a URL resolver has preloads.
    """
    operators = options.operators
    if not operators.has_dynamic_resolver:
        return options
    if operators.url and operators.preloads:
        raise ValidationError("resolver preloads only available for writeable resolver types MEM/DIR/CACHE_DIR")
    known = {account.name: account for account in operators.preloads}
    path = "" if operators.directory is None else operators.directory.path
    try:
        stored = read_stored_jwts(path)
    except OSError as error:
        raise FileError(f"dir needs to point to an accessible directory: {describe_os_error(error, path)}") from error
    for name in known.keys() & (stored.deleted.keys() - stored.tokens.keys()):
        if issued_s(known[name]) <= read_issue_time_s(stored.deleted[name]):
            del known[name]
    # Only a full resolver is authoritative about deleted accounts.
    tokens = stored.tokens if operators.is_full else {**stored.active, **stored.tokens}
    requested = {*stored.active, *known, *find_exporters(known.values()), *accounts_named_by_links(options)}
    needed = find_active_accounts(tokens, requested)
    for account in _parse_supported(tokens[name] for name in needed):
        if account.claims is None or account.claims.issuer not in operators.issuers:
            continue
        if account.name not in known or issued_s(known[account.name]) <= issued_s(account):
            known[account.name] = account
    return replace(options, operators=replace(operators, preloads=tuple(known.values())))


def with_changed_accounts(options: Options, tokens: Mapping[str, str]) -> Options:
    """Apply updated account JWTs to a running node's options. An empty token removes the account."""
    active = {account.name: account.claims.jwt for account in options.accounts if account.claims is not None}
    preloads = tuple(_parse_supported((active | dict(tokens)).values()))
    others = tuple(account for account in options.accounts if account.claims is None)
    return with_trusted_accounts(
        replace(options, accounts=others, operators=replace(options.operators, preloads=preloads))
    )


def _parse_supported(tokens: Iterable[str]) -> Iterator[AccountOptions]:
    """Parse account JWTs, skipping invalid or unsupported ones that nats-server may have stored."""
    for token in tokens:
        try:
            yield parse_account_jwt(token)
        except ClaimsError:
            continue


def issued_s(account: AccountOptions) -> int:
    """Return the issue time of the account's JWT in Unix seconds."""
    return verify_jwt(account.claims.jwt, "account").issued_s if account.claims else 0
