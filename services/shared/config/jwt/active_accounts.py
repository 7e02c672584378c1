"""Selects the resolver accounts to load (`docs/design/identity.md#loading-accounts`).

An account is active if it was requested, has JetStream enabled, or is imported from by an active account. Other
accounts stay on disk until a user connects.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final

from msgspec import Struct

from natsfleet.shared.config.jwt.account_claims import build_account_options
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import decode_unverified, get_claim, get_objects, verify_jwt
from natsfleet.shared.identity.nkeys import KeyKind, is_public

CACHE_SIZE: Final = 1 << 14
"""Number of parsed JWTs to cache. Signature verification dominates the cost of loading an account."""

_parsed: Final[OrderedDict[str, AccountOptions]] = OrderedDict()
"""By JWT, least recently used first."""


class AccountSummary(Struct, frozen=True, kw_only=True):
    """Unverified summary of an account JWT. `expires_s` is a Unix timestamp.

    `imports_from` contains only valid account keys, because they are inserted into subjects and URLs.
    """

    expires_s: float = math.inf
    has_streams: bool = False
    imports_from: tuple[str, ...] = ()


@lru_cache(maxsize=CACHE_SIZE)
def summarize_account(token: str) -> AccountSummary:
    """Summarize a JWT without verifying it. A malformed token gives an empty summary."""
    try:
        payload = decode_unverified(token)
        nats = payload["nats"]
        limits = get_claim(nats, "limits", dict)
        tiers = get_claim(limits, "tiered_limits", dict)
        storage_limits = [limits, *(get_claim(tiers, name, dict) for name in tiers)]
        exporters = [get_claim(imported, "account", str) for imported in get_objects(nats, "imports")]
        return AccountSummary(
            expires_s=get_claim(payload, "exp", int) or math.inf,
            has_streams=any(block.get("mem_storage") or block.get("disk_storage") for block in storage_limits),
            imports_from=tuple(name for name in dict.fromkeys(exporters) if is_public(name, KeyKind.ACCOUNT)),
        )
    except (ClaimsError, IndexError):
        return AccountSummary()


def parse_account_jwt(token: str) -> AccountOptions:
    """Verify and parse an account JWT. Raise ClaimsError if it is invalid or unsupported."""
    account = _parsed.get(token) or build_account_options(verify_jwt(token, "account"), jwt=token)
    cache_parsed(account)
    return account


def cache_parsed(account: AccountOptions) -> None:
    """Keep the unmodified result of verifying and parsing a JWT, so that `parse_account_jwt` need not repeat that."""
    assert account.claims is not None, "an account from a JWT has claims"
    _parsed[account.claims.jwt] = account
    _parsed.move_to_end(account.claims.jwt)
    if len(_parsed) > CACHE_SIZE:
        _parsed.popitem(last=False)


def take_parsed(tokens: Iterable[str]) -> tuple[AccountOptions, ...]:
    """Remove and return the cached accounts of these JWTs."""
    return tuple(_parsed.pop(token) for token in tokens if token in _parsed)


def find_exporters(accounts: Iterable[AccountOptions]) -> set[str]:
    """Return the names of the accounts that `accounts` import from, including those of inactive imports."""
    exporters: set[str] = set()
    for account in accounts:
        exporters.update(imported.account for imported in account.stream_imports)
        exporters.update(imported.account for imported in account.service_imports)
        if account.claims is not None:
            exporters.update(inactive.imported.account for inactive in account.claims.inactive_imports)
    return exporters


def find_active_accounts(tokens: Mapping[str, str], requested: Iterable[str]) -> set[str]:
    """Return the accounts in `tokens` that must be loaded, given the `requested` ones."""

    def exporters(account: str) -> Iterable[str]:
        return summarize_account(tokens[account]).imports_from if account in tokens else ()

    with_streams = (account for account, token in tokens.items() if summarize_account(token).has_streams)
    return find_reachable((*requested, *with_streams), exporters).intersection(tokens)


def find_reachable(start: Iterable[str], neighbors: Callable[[str], Iterable[str]]) -> set[str]:
    """Return the accounts in `start` and those to which `neighbors` leads from them, directly or not."""
    found, pending = set[str](), list(start)
    while pending:
        if (name := pending.pop()) not in found:
            found.add(name)
            pending += neighbors(name)
    return found


def accounts_named_by_links(options: Options) -> list[str]:
    """Return the accounts of leafnode remotes and of dedicated routes, which are needed without any client."""
    remotes = () if options.leafnodes is None else options.leafnodes.remotes
    return [*(remote.account for remote in remotes), *(() if options.cluster is None else options.cluster.accounts)]
