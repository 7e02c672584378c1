"""Leader tracking across failures and leadership transfers."""

from __future__ import annotations

import time
from unittest.mock import patch

import trio
import trio.testing

from natsfleet.jetstream_node.cluster.leaders import STEP_DOWN_MEMORY_NS, TRANSFER_TIMEOUT_S, LeaderTracker


async def test_offline_node_is_not_leader() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 2, term=1)
    leaders.mark_offline(2)
    assert leaders.leader_of(7) == 0
    leaders.mark_online(2)
    assert leaders.leader_of(7) == 2


async def test_wait_for_leader_times_out() -> None:
    leaders = LeaderTracker(1)
    assert await leaders.wait_for_leader(7, timeout_s=0) == 0
    leaders.update(7, 1, term=1)
    assert await leaders.wait_for_leader(7, timeout_s=0) == 1
    assert leaders.is_leader(7)


def test_step_down_is_remembered_for_as_long_as_a_request_waits() -> None:
    leaders = LeaderTracker(1)
    with patch.object(time, "monotonic_ns") as clock:
        for group, now_ns in ((7, 1), (8, STEP_DOWN_MEMORY_NS), (9, STEP_DOWN_MEMORY_NS + 2)):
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


def test_leader_serves_again_after_a_failed_transfer() -> None:
    leaders = LeaderTracker(1)
    leaders.update(7, 1, term=4)
    leaders.begin_transfer(7)
    assert leaders.is_leader(7) and not leaders.is_serving_leader(7)
    leaders.end_transfer(7)
    assert leaders.is_serving_leader(7)
