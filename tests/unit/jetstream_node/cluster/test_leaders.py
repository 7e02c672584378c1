"""Leader tracking across failures and leadership transfers."""

from __future__ import annotations

import time
from unittest.mock import patch

import trio
import trio.testing

from services.jetstream_node.cluster.leaders import HANDOFF_WINDOW_NS, TRANSFER_TIMEOUT_S, LeaderTracker, Transferee


async def test_offline_node_is_not_leader() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 2, term=1)
    leaders.mark_offline(2)
    assert leaders.leader_of(7) == 0
    leaders.mark_online(2, restarted=False)
    assert leaders.leader_of(7) == 2


async def test_restarted_node_must_be_reelected() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 2, term=1)
    leaders.update(8, 2, term=1)
    leaders.mark_offline(2)
    leaders.update(8, 0, term=1)
    leaders.update(8, 2, term=1)
    leaders.mark_online(2, restarted=True)
    assert (leaders.leader_of(7), leaders.leader_of(8)) == (0, 2)


async def test_wait_for_leader_times_out() -> None:
    leaders = LeaderTracker(1)
    assert await leaders.wait_for_leader(7, timeout_s=0) == 0
    leaders.update(7, 1, term=1)
    assert await leaders.wait_for_leader(7, timeout_s=0) == 1
    assert leaders.is_leader(7)


async def test_former_leader_knows_transferee() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 2, term=3)
    assert leaders.transferee(7) is None
    leaders.update(7, 1, term=4)
    assert leaders.transferee(7) is None
    leaders.update(7, 0, term=5)
    assert leaders.transferee(7) is None
    leaders.update(7, 2, term=5)
    assert leaders.transferee(7) == Transferee(2, 5)


def test_step_down_is_remembered_for_the_handoff_window() -> None:
    leaders = LeaderTracker(1)
    with patch.object(time, "time_ns") as clock:
        for group, now_ns in ((7, 1), (8, HANDOFF_WINDOW_NS), (9, HANDOFF_WINDOW_NS + 2)):
            clock.return_value = now_ns
            leaders.update(group, 1, term=4)
            leaders.update(group, 0, term=4)
            leaders.forget(group)
        assert [leaders.has_left(group, peers=[2]) for group in (7, 8, 9)] == [False, True, True]


async def test_wait_for_leader_blocks_during_transfer(autojump_clock: trio.testing.MockClock) -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 1, term=4)
    leaders.begin_transfer(7)
    with trio.move_on_after(TRANSFER_TIMEOUT_S / 2) as scope:
        await leaders.wait_for_leader(7, timeout_s=9)
    assert scope.cancelled_caught
    leaders.update(7, 2, term=5)
    assert await leaders.wait_for_leader(7, timeout_s=0) == 2


async def test_transfer_state_outlasts_election() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 1, term=4)
    assert not leaders.is_transferring(7)
    leaders.begin_transfer(7)
    assert leaders.is_transferring(7)
    leaders.update(7, 0, term=5)
    assert leaders.is_transferring(7)
    leaders.update(7, 2, term=5)
    assert leaders.is_transferring(7)


async def test_leader_resumes_after_failed_transfer(autojump_clock: trio.testing.MockClock) -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 1, term=4)
    leaders.begin_transfer(7)
    assert await leaders.wait_for_leader(7, timeout_s=9) == 1
    with trio.fail_after(0.001):
        assert await leaders.wait_for_leader(7, timeout_s=9) == 1


async def test_wait_elected_blocks_until_term_is_decided() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 2, term=4)
    async with trio.open_nursery() as nursery:
        results: list[bool] = []

        async def wait() -> None:
            results.append(await leaders.wait_elected(7, 5, timeout_s=9))

        nursery.start_soon(wait)
        for leader in (0, 1):
            await trio.testing.wait_all_tasks_blocked()
            assert results == []
            leaders.update(7, leader, term=5)
    assert results == [True]
    assert not await leaders.wait_elected(7, 4, timeout_s=0), "term 4 is stale"
