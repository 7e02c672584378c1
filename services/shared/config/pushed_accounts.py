"""The accounts that a resolver was sent, beside those that the configuration preloads (reference: security 6.1). Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeAlias

from msgspec import Struct, field
from msgspec.structs import replace

from services.shared.config.accounts_in_force import described, imported_from, in_force
from services.shared.config.claimed_accounts import with_claimed_accounts
from services.shared.config.errors import FileError, ValidationError, describe_os_error
from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.node import Options
from services.shared.identity.claims import read_claims
from services.shared.identity.errors import ClaimsError


class Kept(Struct, frozen=True, kw_only=True):
    """The JWTs in the directory of a resolver, by account, and those that were in force before."""

    tokens: Mapping[str, str] = field(default_factory=dict)
    standing: Mapping[str, str] = field(default_factory=dict)


ReadKept: TypeAlias = Callable[[str], Kept]
"""Looks into a directory, or into none if that is empty. Raises OSError, but not when it is not there yet."""


def with_pushed_accounts(options: Options, read_kept: ReadKept) -> Options:
    """The options with what the resolver was sent. Of two JWTs of an account the one that was issued later counts.

    Those of strangers never displace any: a directory that nats-server had may hold some.
    Raises FileError when the directory cannot be read, and ValidationError for preloads where there is none.
    """
    operators = options.operators
    if not operators.finds_accounts:
        return options
    if operators.url and operators.preloads:
        raise ValidationError("resolver preloads only available for writeable resolver types MEM/DIR/CACHE_DIR")
    known = {account.name: account for account in operators.preloads}
    preloaded = tuple(known)
    path = "" if operators.directory is None else operators.directory.path
    try:
        kept = read_kept(path)
    except OSError as error:
        raise FileError(f"dir needs to point to an accessible directory: {describe_os_error(error, path)}") from error
    remotes = () if options.leafnodes is None else options.leafnodes.remotes
    # Only a full directory says of an account that it is gone.
    is_full = operators.directory is not None and not operators.directory.is_cache
    tokens = kept.tokens if is_full else {**kept.standing, **kept.tokens}
    called = {*kept.standing, *known, *imported_from(known.values()), *(remote.account for remote in remotes)}
    needed = in_force(tokens, called)
    for account in _served(tokens[name] for name in needed):
        if account.claims is None or account.claims.issuer not in operators.issuers:
            continue
        if account.name not in known or issued_s(known[account.name]) <= issued_s(account):
            known[account.name] = account
    directory = None if operators.directory is None else replace(operators.directory, preloaded=preloaded)
    return replace(options, operators=replace(operators, directory=directory, preloads=tuple(known.values())))


def with_changed_accounts(options: Options, tokens: Mapping[str, str]) -> Options:
    """The options of a running node after some JWTs have changed. One that is empty takes its account away."""
    standing = {account.name: account.claims.jwt for account in options.accounts if account.claims is not None}
    preloads = tuple(_served((standing | dict(tokens)).values()))
    others = tuple(account for account in options.accounts if account.claims is None)
    return with_claimed_accounts(
        replace(options, accounts=others, operators=replace(options.operators, preloads=preloads))
    )


def _served(tokens: Iterable[str]) -> Iterator[AccountOptions]:
    """The accounts of those JWTs that make one here. Some may have come from nats-server."""
    for token in tokens:
        try:
            yield described(token)
        except ClaimsError:
            continue


def issued_s(account: AccountOptions) -> int:
    """When the JWT of an account was issued, in seconds since 1970."""
    return read_claims(account.claims.jwt, "account").issued_s if account.claims else 0
