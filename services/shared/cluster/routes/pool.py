"""Route pooling.

Each route to a peer has a unique key: a pool slot or a pinned account. A server assigns accounts to slots using its own
pool size, so peers with different sizes interoperate.
"""

from __future__ import annotations

from collections.abc import Collection, Container
from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.cluster.routes.protocol import RouteInfo
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

POOL_SIZE_MAX: Final = 64
"""Cap on the pool size that a peer can request."""

_FNV_START: Final = 2166136261
_FNV_PRIME: Final = 16777619
_FNV_MASK: Final = 0xFFFFFFFF


class RouteKey(Struct, frozen=True, kw_only=True):
    """Identifies a route to a peer: a pool slot or a pinned account. Without pooling, slot 0 carries all accounts."""

    slot: int = 0
    account: str = ""


FIRST_SLOT: Final = RouteKey()


class Rejection(Struct, frozen=True, kw_only=True):
    """Why a connection is rejected. `text`, if set, is sent as `-ERR`.

    `duplicate_of` is the server that already has a route with this `key`.
    """

    reason: CloseReason
    text: str = ""
    self_route: bool = False
    duplicate_of: str = ""
    key: RouteKey = FIRST_SLOT


class PoolConfig(Struct, frozen=True, kw_only=True):
    """The routes to open per peer: `size` pooled routes and one for each `pinned` account.

    A `size` of 0 disables pooling. `accounts` lists all local accounts. Every server with a pool pins the `system_account`.
    """

    size: int = 0
    pinned: Collection[str] = ()
    accounts: Container[str] = frozenset()
    system_account: str | None = None

    def slot_of(self, account: str) -> int | None:
        """Return the account's slot, or None if it has a dedicated route."""
        if self.size and account in self.pinned:
            return None
        return slot_of(account, size=self.size)

    def size_with(self, info: RouteInfo) -> int:
        """Return the pool size negotiated with a peer, or 0 if either side has pooling disabled."""
        if not self.size or info.pool_size <= 0:
            return 0
        return max(self.size, min(info.pool_size, POOL_SIZE_MAX))

    def validate(self, info: RouteInfo, *, solicited: bool) -> Rejection | None:
        """Check the pool slot or account requested in `info`."""
        if info.account:
            return self._validate_account(info)
        size = self.size_with(info)
        if not size:
            return None
        if solicited and info.pool_index:
            return _violation(f"Route pool index should not be set but is set to {info.pool_index}")
        if not 0 <= info.pool_index < size:
            return _violation(f"Invalid route pool index: {info.pool_index} - pool size is {size}")
        return None

    def _validate_account(self, info: RouteInfo) -> Rejection | None:
        account = quote(info.account)
        if info.account not in self.accounts:
            return _violation(f"Unable to lookup account {account}: account missing")
        if not self.size_with(info):
            return _violation(f"Not possible to have a dedicated route for account {account} between those servers")
        if info.account not in self.pinned:
            return _violation(f"No route for account {account}")
        return None

    def requested_key(self, info: RouteInfo) -> RouteKey:
        """Return the key requested in a validated INFO."""
        return RouteKey(slot=info.pool_index, account=info.account) if self.size_with(info) else FIRST_SLOT

    def info_fields(self, key: RouteKey | None) -> dict[str, Any]:
        """Return the pooling fields of INFO. Only the dialing side passes `key`."""
        chosen = key or FIRST_SLOT
        return {
            "route_pool_size": self.size or None,
            "route_pool_idx": chosen.slot or None,
            "route_account": chosen.account,
        }


def slot_of(account: str, *, size: int) -> int:
    """Return the FNV-1a hash of the account name, modulo the pool size."""
    if size <= 1:
        return 0
    value = _FNV_START
    for byte in account.encode():
        value = (value ^ byte) * _FNV_PRIME & _FNV_MASK
    return value % size


def routes_to_dial(
    config: PoolConfig, info: RouteInfo, *, up: Collection[RouteKey], dialing: Collection[RouteKey]
) -> list[RouteKey]:
    """Return the routes to dial now. Slots are opened one at a time, and dedicated routes concurrently."""
    size = config.size_with(info)
    slots = [key for slot in range(max(1, size)) if (key := RouteKey(slot=slot)) not in up]
    busy = any(not key.account for key in dialing)
    accounts = [RouteKey(account=account) for account in config.pinned] if size else []
    return ([] if busy else slots[:1]) + [key for key in accounts if key not in up and key not in dialing]


def _violation(text: str) -> Rejection:
    return Rejection(reason=CloseReason.PROTOCOL_VIOLATION, text=text)
