"""The closed connection ring and its limits."""

from __future__ import annotations

from natsfleet.router.connections.history import SUBSCRIPTIONS_MAX, ClosedConnection, ClosedRing
from natsfleet.shared.engine.events import FinalStats
from natsfleet.shared.engine.views import SubscriptionView, Traffic
from natsfleet.shared.wire.close_reasons import CloseReason


def closed(cid: int, *, subscriptions: int = 0) -> ClosedConnection:
    subs = [SubscriptionView(cid, 0, b"s", b"", b"1", 0, 0)] * subscriptions
    return ClosedConnection(
        cid=cid,
        account=0,
        reason=CloseReason.CLIENT_CLOSED,
        stopped_ns=1,
        metadata=b"{}",
        final_stats=FinalStats(Traffic(1, 2, 3, 4), 5, 6, 7, 8, 9, 10),
        subscriptions=subs,
    )


def cids(ring: ClosedRing) -> list[int]:
    return [entry.cid for entry in ring]


def test_oldest_entries_are_evicted() -> None:
    ring = ClosedRing(2)
    for cid in range(4):
        ring.add(closed(cid))
    assert cids(ring) == [2, 3]


def test_zero_capacity_stays_empty() -> None:
    ring = ClosedRing(0)
    ring.add(closed(1))
    assert len(ring) == 0


def test_shrinking_keeps_newest() -> None:
    ring = ClosedRing(4)
    for cid in range(4):
        ring.add(closed(cid))
    ring.resize(2)
    assert cids(ring) == [2, 3]


def test_total_subscriptions_are_bounded() -> None:
    ring = ClosedRing(10_000)
    for cid in range(300):
        ring.add(closed(cid, subscriptions=1_024))
    kept = [len(entry.subscriptions) for entry in ring]
    assert sum(kept) <= SUBSCRIPTIONS_MAX
    assert kept[-1] == 1_024 and kept[0] == 0
    assert len(ring) == 300


def test_final_stats_are_decoded() -> None:
    view = closed(7).view
    assert (view.cid, view.traffic.out_bytes, view.stalls, view.subscriptions, view.rtt_ns) == (7, 4, 5, 6, 10)
    assert closed(7).reason_text == "Client Closed"


def test_handshake_failures_are_counted() -> None:
    ring = ClosedRing(1)
    ring.add_handshake_failure(closed(1))
    ring.add_handshake_failure(closed(2))
    assert (ring.handshake_failures, cids(ring)) == (2, [2])
