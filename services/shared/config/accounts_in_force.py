"""Which of the accounts that a resolver keeps are in force (ADR-0026). Pure.

Those that somebody has called for, those that may have streams, and those that these import from. A resolver may keep
many more, and they cost nothing but their files until a user comes.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from msgspec import Struct

from services.shared.config.account_claims import claimed_account
from services.shared.config.options.accounts import AccountOptions
from services.shared.identity.claims import member, objects, read_claims, shown_claims
from services.shared.identity.errors import ClaimsError
from services.shared.identity.nkeys import KeyKind, is_public

REMEMBERED: Final = 1 << 14
"""How many JWTs need not be read again: to check a signature takes longer than everything else about an account."""


class Outline(Struct, frozen=True, kw_only=True):
    """What a JWT says of its account, whoever may have signed it. `ends_s` is in seconds since 1970.

    `imports_from` has keys of accounts and nothing else: they go into requests and addresses.
    """

    ends_s: float = math.inf
    has_streams: bool = False
    imports_from: tuple[str, ...] = ()


@lru_cache(maxsize=REMEMBERED)
def outline(token: str) -> Outline:
    """The outline of a JWT. It is empty for what is none."""
    try:
        shown = shown_claims(token)
        nats = shown["nats"]
        limits = member(nats, "limits", dict)
        named = [member(each, "account", str) for each in objects(nats, "imports")]
        return Outline(
            ends_s=member(shown, "exp", int) or math.inf,
            has_streams=bool(limits.get("mem_storage") or limits.get("disk_storage")),
            imports_from=tuple(name for name in dict.fromkeys(named) if is_public(name, KeyKind.ACCOUNT)),
        )
    except (ClaimsError, IndexError):
        return Outline()


@lru_cache(maxsize=REMEMBERED)
def described(token: str) -> AccountOptions:
    """The account that a JWT describes. Raises ClaimsError for what is no account, or one that is not served."""
    return claimed_account(read_claims(token, "account"), jwt=token)


def imported_from(accounts: Iterable[AccountOptions]) -> set[str]:
    """The accounts that these import from."""
    streams = {each.account for account in accounts for each in account.stream_imports}
    return streams | {each.account for account in accounts for each in account.service_imports}


def in_force(tokens: Mapping[str, str], called: Iterable[str]) -> set[str]:
    """The accounts among those with JWTs in `tokens` that are needed, if these were `called` for."""
    found: set[str] = set()
    waiting = [*called, *(account for account, token in tokens.items() if outline(token).has_streams)]
    while waiting:
        account = waiting.pop()
        if account not in found and account in tokens:
            found.add(account)
            waiting += outline(tokens[account]).imports_from
    return found
