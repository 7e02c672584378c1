"""Routers agree on the connections of a user, also after lost updates."""

from __future__ import annotations

from natsfleet.router.auth.user_counts import CHANGES_PER_UPDATE_MAX, SILENT_TICKS_MAX, Opened, UserCounts

USER = b"user"


def send(sender: UserCounts, receiver: UserCounts, *, is_heartbeat: bool = False) -> None:
    for update in sender.take_updates(is_heartbeat=is_heartbeat):
        receiver.apply(update)


def count(counts: UserCounts) -> int:
    return counts.count(USER, without_cid=-1)


def test_only_the_router_of_the_newest_connection_closes_it():
    first, second = UserCounts(1), UserCounts(2)
    for counts, cid, started_ns in ((first, 1, 10), (second, 1, 20), (first, 2, 20), (second, 2, 5)):
        counts.add(Opened(cid, USER, started_ns), limit=3)
    send(first, second)
    send(second, first)
    assert (first.take_surplus(), second.take_surplus()) == ([], [1])


def test_repeated_login_counts_once_and_keeps_its_age():
    counts = UserCounts(1)
    for cid, started_ns in ((1, 10), (2, 20), (1, 30)):
        counts.add(Opened(cid, USER, started_ns), limit=1)
    assert (counts.count(USER, without_cid=1), counts.take_surplus()) == (1, [2])
    counts.add(Opened(1, b"another", 40), limit=1)
    assert count(counts) == 1


def test_lost_update_is_repaired_by_a_list_in_several_parts():
    sender, receiver = UserCounts(1), UserCounts(2)
    for cid in range(CHANGES_PER_UPDATE_MAX + 2):
        sender.add(Opened(cid, USER, cid), limit=10_000)
    send(sender, receiver)
    sender.remove(0)
    assert sender.take_updates() and receiver.tick() == []
    send(sender, receiver, is_heartbeat=True)
    assert receiver.tick() == [1]
    sender.list_again()
    send(sender, receiver)
    assert (receiver.tick(), count(receiver)) == ([], CHANGES_PER_UPDATE_MAX + 1)


def test_silent_router_is_forgotten_and_an_empty_one_is_silent():
    sender, receiver = UserCounts(1), UserCounts(2)
    sender.add(Opened(1, USER, 1), limit=1)
    send(sender, receiver)
    for _ in range(SILENT_TICKS_MAX + 1):
        assert count(receiver) == 1
        receiver.tick()
    assert count(receiver) == 0
    sender.remove(1)
    assert sender.take_updates() and not sender.take_updates(is_heartbeat=True)
