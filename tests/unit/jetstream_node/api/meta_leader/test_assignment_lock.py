"""Holders of one shared mode overlap, and all others take turns in order."""

from __future__ import annotations

import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.jetstream_node.api.meta_leader.assignment_lock import AssignmentLock, Mode

CREATE, DELETE, EXCLUSIVE = Mode.CREATE, Mode.DELETE, Mode.EXCLUSIVE


async def test_modes_take_turns_in_order() -> None:
    lock, holders = AssignmentLock(), set[int]()

    async def acquire(number: int, mode: Mode) -> None:
        await lock.acquire(mode)
        holders.add(number)

    async with trio.open_nursery() as nursery:
        for number, mode in enumerate((CREATE, CREATE, DELETE, DELETE, EXCLUSIVE, EXCLUSIVE, CREATE)):
            nursery.start_soon(acquire, number, mode)
            await wait_all_tasks_blocked()
        for expected in ({0, 1}, {2, 3}, {4}, {5}, {6}):
            assert holders == expected
            holders.clear()
            for _ in expected:
                lock.release()
            await wait_all_tasks_blocked()


async def test_cancelled_waiter_does_not_block_the_next() -> None:
    lock = AssignmentLock()
    async with lock.hold(CREATE), trio.open_nursery() as later, trio.open_nursery() as cancelled:
        cancelled.start_soon(lock.acquire, EXCLUSIVE)
        await wait_all_tasks_blocked()
        later.start_soon(lock.acquire, CREATE)
        await wait_all_tasks_blocked()
        assert len(later.child_tasks) == 1
        cancelled.cancel_scope.cancel()
