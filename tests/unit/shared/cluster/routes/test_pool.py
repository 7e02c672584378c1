"""Route pool sizing and slot assignment."""

from __future__ import annotations

import pytest

from natsfleet.shared.cluster.routes.pool import (
    FIRST_SLOT,
    POOL_SIZE_MAX,
    PoolConfig,
    RouteKey,
    routes_to_dial,
    slot_of,
)
from natsfleet.shared.cluster.routes.protocol import RouteInfo

LOCAL = PoolConfig(size=3, pinned=("P", "$SYS"), accounts=frozenset({"P", "$SYS", "X"}))
PINNED = [RouteKey(account="P"), RouteKey(account="$SYS")]


def info(*, size: int, index: int = 0, account: str = "") -> RouteInfo:
    return RouteInfo(server_id="B", pool_size=size, pool_index=index, account=account, fields={})


@pytest.mark.parametrize(("account", "slot"), [("X", 2), ("$G", 2), ("Y", 0)])
def test_slot_is_hash_of_account_name(account: str, slot: int) -> None:
    assert slot_of(account, size=3) == LOCAL.slot_of(account) == slot
    assert slot_of(account, size=1) == slot_of(account, size=0) == 0


def test_pinned_account_has_no_slot() -> None:
    assert LOCAL.slot_of("P") is None
    assert PoolConfig(pinned=("P",)).slot_of("P") == 0


@pytest.mark.parametrize(("own", "theirs", "size"), [(3, 3, 3), (3, 1, 3), (3, 5, 5), (3, 0, 0), (0, 3, 0), (3, -1, 0)])
def test_larger_pool_size_wins(own: int, theirs: int, size: int) -> None:
    assert PoolConfig(size=own).size_with(info(size=theirs)) == size


def test_peer_pool_size_is_capped() -> None:
    assert LOCAL.size_with(info(size=1_000_000)) == POOL_SIZE_MAX


def test_slots_dial_serially_and_accounts_concurrently() -> None:
    peer = info(size=3)
    assert routes_to_dial(LOCAL, peer, up=(FIRST_SLOT,), dialing=()) == [RouteKey(slot=1), *PINNED]
    assert routes_to_dial(LOCAL, peer, up=(FIRST_SLOT,), dialing=(RouteKey(slot=1), PINNED[0])) == [PINNED[1]]
    assert routes_to_dial(LOCAL, peer, up=(RouteKey(slot=1), RouteKey(slot=2), *PINNED), dialing=()) == [FIRST_SLOT]
    assert routes_to_dial(LOCAL, peer, up=(FIRST_SLOT, RouteKey(slot=1), RouteKey(slot=2), *PINNED), dialing=()) == []


def test_peer_without_pooling_has_one_route() -> None:
    assert routes_to_dial(LOCAL, info(size=0), up=(FIRST_SLOT,), dialing=()) == []
    assert LOCAL.requested_key(info(size=0, index=2)) == FIRST_SLOT
    assert LOCAL.validate(info(size=0, index=2), solicited=False) is None
