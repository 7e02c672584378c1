"""Effects of a cluster reload on existing routes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from natsfleet.shared.cluster.compression import needs_reconnect
from natsfleet.shared.cluster.links.dial import retry_after_s
from natsfleet.shared.cluster.routes.mesh import Drop
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.protocol import parse_connect
from natsfleet.shared.cluster.routes.reload import diff_routes
from natsfleet.shared.config.options.cluster import ClusterOptions, CompressionOptions
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.unit.shared.cluster.routes.factories import peer

ONE, TWO = "nats://a:1", "nats://b:1"
OLD = ClusterOptions(routes=(ONE, ONE, TWO), user="r", password="s", compression=CompressionOptions(mode="accept"))


def inbound(cid: int) -> Peer:
    return replace(peer("B", cid=cid), connect=parse_connect(b'{"user":"r","pass":"s"}'), compression="not supported")


def outbound(cid: int, url: str, *, compression: str = "not supported") -> Peer:
    return replace(peer("C", cid=cid, solicited=True, explicit=True), url=url, compression=compression)


def test_unrelated_change_keeps_routes() -> None:
    changes = diff_routes(old=OLD, new=replace(OLD, ping_max=4), peers=[inbound(1), outbound(2, ONE)])
    assert (changes.drops, changes.recheck, changes.removed, changes.added) == ((), (), (), ())


def test_removed_route_is_dropped() -> None:
    changes = diff_routes(
        old=OLD, new=replace(OLD, routes=(TWO, "nats://c:1")), peers=[outbound(1, ONE), outbound(2, TWO), inbound(3)]
    )
    assert changes.drops == (Drop(cid=1, reason=CloseReason.ROUTE_REMOVED),)
    assert (changes.removed, changes.added) == ((ONE,), ("nats://c:1",))


def test_only_inbound_routes_are_reauthenticated() -> None:
    changes = diff_routes(old=OLD, new=replace(OLD, password="other"), peers=[inbound(1), outbound(2, ONE)])
    assert [one.cid for one in changes.recheck] == [1]


def test_compression_change_drops_routes() -> None:
    peers = [outbound(cid, ONE, compression=mode) for cid, mode in enumerate(("off", "s2_fast", "not supported"))]
    fast = replace(OLD, compression=CompressionOptions(mode="s2_fast"))
    assert [drop.cid for drop in diff_routes(old=OLD, new=fast, peers=peers).drops] == [0]
    off = replace(OLD, compression=CompressionOptions(mode="off"))
    assert [drop.cid for drop in diff_routes(old=fast, new=off, peers=peers).drops] == [1]


@pytest.mark.parametrize(
    ("current", "configured", "reconnect"),
    [
        ("s2_fast", "s2_best", False),
        ("s2_fast", "s2_auto", False),
        ("s2_fast", "accept", True),
        ("s2_fast", "off", True),
        ("off", "accept", True),
        ("off", "s2_fast", True),
        ("off", "off", False),
        ("not supported", "s2_fast", False),
    ],
)
def test_needs_reconnect(current: str, configured: str, reconnect: bool) -> None:
    assert needs_reconnect(current, configured) == reconnect


def test_retry_backoff() -> None:
    assert [retry_after_s(attempts, backoff=False) for attempts in (0, 1, 9)] == [1, 1, 1]
    assert [retry_after_s(attempts, backoff=True) for attempts in (0, 1, 2, 3, 4, 5, 6, 900)] == [
        1,
        1,
        2,
        4,
        8,
        16,
        30,
        30,
    ]
