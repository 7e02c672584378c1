"""Handshake steps in threads."""

from __future__ import annotations

import threading

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.shared.net.handshake_batches import BACKLOG_MAX, BATCH_MAX, THREAD_BATCH_MIN, HandshakeBatches


@pytest.mark.parametrize(("count", "in_place"), [(THREAD_BATCH_MIN - 1, True), (THREAD_BATCH_MIN, False)])
async def test_each_caller_gets_its_own_outcome(count: int, in_place: bool) -> None:
    batches, threads, errors = HandshakeBatches(threads=1), set(), {}

    async def submit(number: int) -> None:
        def step() -> None:
            threads.add(threading.get_ident())
            if number % 2:
                raise ValueError(number)

        try:
            await batches.run(step)
        except ValueError as error:
            errors[number] = error.args[0]

    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(submit, number)
    assert errors == {number: number for number in range(1, count, 2)}
    assert (threads == {threading.get_ident()}) == in_place


async def test_listeners_and_cancelled_callers_wait_for_the_threads() -> None:
    batches, release, cancelled = HandshakeBatches(threads=1), threading.Event(), trio.CancelScope()
    finished: list[str] = []

    async def submit_many() -> None:
        with cancelled:
            async with trio.open_nursery() as nursery:
                for _ in range(BACKLOG_MAX + 1):
                    nursery.start_soon(submit)

    async def submit() -> None:
        try:
            await batches.run(release.wait)
        finally:
            finished.append("step")

    async def accept() -> None:
        await batches.wait_for_capacity()
        finished.append("accept")

    async with trio.open_nursery() as nursery:
        try:
            nursery.start_soon(submit_many)
            await wait_all_tasks_blocked()
            nursery.start_soon(accept)
            cancelled.cancel()
            await wait_all_tasks_blocked()
            assert not finished
        finally:
            release.set()
    assert sorted(finished) == ["accept", *["step"] * (BACKLOG_MAX + 1)]


@pytest.mark.parametrize("threads", [0, 1])
async def test_server_neither_waits_nor_queues_behind_clients(threads: int) -> None:
    batches, order = HandshakeBatches(threads=threads), []
    async with trio.open_nursery() as nursery:
        for _ in range(20 * BATCH_MAX):
            nursery.start_soon(batches.run, lambda: order.append("client"))
        while not order:
            await trio.lowlevel.checkpoint()
        await batches.wait_for_capacity(is_urgent=True)
        await batches.run(lambda: order.append("server"), is_urgent=True)
    assert order.index("server") <= 3 * BATCH_MAX
