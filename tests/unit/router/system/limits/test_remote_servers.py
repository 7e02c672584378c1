"""Counts from other servers last as long as those servers respond and repeat them."""

from __future__ import annotations

from natsfleet.router.connections.counts import ZERO, Count, ReportedCounts
from natsfleet.router.system.limits.remote_servers import COUNT_LIFETIME_NS, MISSED_PROBES_MAX, RemoteServers
from natsfleet.shared.system.heartbeat import SECOND_NS


def track(**snapshots: dict[str, Count]) -> tuple[RemoteServers, ReportedCounts[str]]:
    counts = ReportedCounts[str]()
    servers = RemoteServers(counts, is_limited=lambda account: account != "FREE")
    for server_id, snapshot in snapshots.items():
        servers.on_snapshot(server_id, snapshot, now_ns=0)
    return servers, counts


def test_snapshot_replaces_what_its_server_reported() -> None:
    servers, counts = track(ONE={"A": Count(1, 1), "B": Count(5)}, TWO={"A": Count(2)})
    servers.on_snapshot("ONE", {"A": Count(3)}, now_ns=1)
    assert counts.total.nonzero() == {"A": Count(5)}


def test_only_servers_with_limited_accounts_are_probed() -> None:
    servers, _ = track(ONE={"A": Count(1)}, TWO={"FREE": Count(1)}, THREE={})
    assert servers.tick(SECOND_NS) == ["ONE"]


def test_silent_server_is_released_and_asked_again_when_it_returns() -> None:
    servers, counts = track(ONE={"A": Count(1)})
    for second in range(MISSED_PROBES_MAX):
        assert servers.tick(second * SECOND_NS) == ["ONE"] and counts.total["A"] == Count(1)
    assert servers.tick(10 * SECOND_NS) == ["ONE"] and counts.total["A"] == ZERO
    assert [servers.on_alive("ONE", 11 * SECOND_NS) for _ in range(2)] == [True, False]


def test_count_that_is_not_repeated_expires() -> None:
    servers, counts = track(ONE={"A": Count(1), "B": Count(1)})
    servers.on_count("ONE", "A", Count(1), now_ns=30 * SECOND_NS)
    servers.tick(COUNT_LIFETIME_NS + 1)
    assert counts.total.nonzero() == {"A": Count(1)}
