"""The rate limits and the user's connection limit that apply to an authorized connection.

See `docs/design/identity.md#rate-limits`.
"""

from __future__ import annotations

import hashlib
from typing import Final

from natsfleet.router.auth.result import Authorized, min_limit
from natsfleet.shared.config.options.authorization import NO_RATES, NO_USER_USAGE, Rates, UserUsage
from natsfleet.shared.engine.handover import RateLimit

USER_CONNECTIONS_EXCEEDED: Final = "maximum user active connections exceeded"
"""For the log. The client gets the error of an account's limit."""


def user_usage(authorized: Authorized) -> UserUsage:
    """Return the lower of the user's own limits and those that its account sets for each user."""
    if authorized.user is None:
        return NO_USER_USAGE
    own, per_user = authorized.user.usage, authorized.account.per_user
    if per_user == NO_USER_USAGE:
        return own
    return UserUsage(
        rates=Rates(
            msgs_per_s=min_limit(own.rates.msgs_per_s, per_user.rates.msgs_per_s),
            bytes_per_s=min_limit(own.rates.bytes_per_s, per_user.rates.bytes_per_s),
            refuses=own.rates.refuses or per_user.rates.refuses,
        ),
        max_connections=min_limit(own.max_connections, per_user.max_connections),
    )


def has_usage_limits(authorized: Authorized) -> bool:
    """Return whether a rate limit or a user's connection limit applies."""
    return authorized.account.rates != NO_RATES or user_usage(authorized) != NO_USER_USAGE


def user_key(authorized: Authorized) -> bytes:
    """Return what identifies the connection's user on all routers.

    The key of an auth callout user changes with every login, so it is used only if the login has no name.
    """
    identity, user = authorized.identity, authorized.user
    assert user is not None, "only users have limits of their own"
    if authorized.issuer:
        return _key(authorized.account.name, user.name, authorized.issuer)
    return _key(authorized.account.name, identity.nkey or identity.user or user.name)


def rate_limits(authorized: Authorized) -> list[RateLimit]:
    """Return the limits of the user and of the account. A message must pass both."""
    limits, account = [], authorized.account
    if (rates := user_usage(authorized).rates) != NO_RATES:
        limits.append(_rate_limit(user_key(authorized), rates))
    if account.rates != NO_RATES:
        limits.append(_rate_limit(_key(account.name), account.rates))
    return limits


def _rate_limit(key: bytes, rates: Rates) -> RateLimit:
    return RateLimit(
        key=key, messages_per_s=max(rates.msgs_per_s, 0), bytes_per_s=max(rates.bytes_per_s, 0), refuses=rates.refuses
    )


def _key(*names: str) -> bytes:
    text = "".join(f"{len(name)}:{name}" for name in names)
    return hashlib.sha256(text.encode(errors="surrogatepass")).digest()[:16]
