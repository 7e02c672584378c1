"""Heartbeat schedules."""

from __future__ import annotations

from natsfleet.shared.system.heartbeat import ACCOUNT_INTERVAL_NS, SECOND_NS, AccountHeartbeats, Heartbeat


def test_interval_doubles_up_to_ten_seconds() -> None:
    start = 7 * SECOND_NS
    heartbeat, due = Heartbeat(start), []
    for _ in range(7):
        due.append((heartbeat.due_ns - start) / SECOND_NS)
        assert not heartbeat.beat(heartbeat.due_ns - 1)
        assert heartbeat.beat(heartbeat.due_ns)
    assert due == [0.25, 1.25, 3.25, 7.25, 15.25, 25.25, 35.25]


def test_late_heartbeat_delays_next() -> None:
    heartbeat = Heartbeat(0)
    assert heartbeat.beat(60 * SECOND_NS) and heartbeat.due_ns == 61 * SECOND_NS


def test_statsz_is_limited_to_once_per_second() -> None:
    heartbeat = Heartbeat(0)
    assert [heartbeat.allow_send(at) for at in (0, 1, SECOND_NS - 1, SECOND_NS, SECOND_NS + 1)] == [
        True,
        False,
        False,
        True,
        False,
    ]


def test_account_heartbeat_follows_last_event() -> None:
    heartbeats = AccountHeartbeats()
    assert heartbeats.next_ns(at_latest_ns=5) == 5
    heartbeats.mark_sent("A", 0)
    heartbeats.mark_sent("B", 10)
    heartbeats.mark_sent("A", 20)
    assert heartbeats.next_ns(at_latest_ns=10**18) == ACCOUNT_INTERVAL_NS + 10
    assert heartbeats.pop_due(ACCOUNT_INTERVAL_NS + 9) == []
    assert heartbeats.pop_due(ACCOUNT_INTERVAL_NS + 10) == ["B"]
    assert heartbeats.pop_due(ACCOUNT_INTERVAL_NS + 20) == ["A"]
    assert heartbeats.pop_due(10**18) == []
