"""Runs the key exchanges and signatures of simultaneous TLS handshakes in threads, beside the event loop.

A few handshakes run in place, which is cheaper than a thread switch. While the threads are behind, listeners leave new
connections in the kernel's backlog, where no handshake timeout is running yet.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

import trio

THREAD_BATCH_MIN: Final = 4
BACKLOG_MAX: Final = 64
"""Number of unfinished steps above which listeners stop accepting."""


class _Batch:
    __slots__ = ("done", "errors", "steps")

    def __init__(self) -> None:
        self.steps: list[Callable[[], None]] = []
        self.errors: dict[int, Exception] = {}
        self.done = trio.Event()

    def run(self) -> None:
        for index, step in enumerate(self.steps):
            try:
                step()
            except Exception as error:
                self.errors[index] = error


class HandshakeBatches:
    """Collects the steps that are submitted in one iteration of the event loop. A step must release the GIL."""

    def __init__(self, *, threads: int) -> None:
        self._limiter = trio.CapacityLimiter(threads)
        self._next = _Batch()
        self._backlog = 0
        self._progress = trio.lowlevel.ParkingLot()

    async def run(self, step: Callable[[], None]) -> None:
        """Run `step` and raise its exception, if any. A cancellation takes effect after the step."""
        batch, index = self._next, len(self._next.steps)
        batch.steps.append(step)
        self._backlog += 1
        if index == 0:
            await self._lead(batch)
        else:
            try:
                await batch.done.wait()
            except trio.Cancelled:
                with trio.CancelScope(shield=True):
                    await batch.done.wait()
                raise
        if index in batch.errors:
            raise batch.errors.pop(index)

    async def wait_for_capacity(self) -> None:
        while self._backlog > BACKLOG_MAX:
            await self._progress.park()

    async def _lead(self, batch: _Batch) -> None:
        await trio.lowlevel.cancel_shielded_checkpoint()
        self._next = _Batch()
        if len(batch.steps) < THREAD_BATCH_MIN:
            batch.run()
        else:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(batch.run, limiter=self._limiter)
        self._backlog -= len(batch.steps)
        batch.done.set()
        self._progress.unpark_all()


_current: Final = trio.lowlevel.RunVar[HandshakeBatches | None]("handshake batches", default=None)


def handshake_batches() -> HandshakeBatches:
    """Return the instance that all listeners of this event loop share."""
    if (batches := _current.get()) is None:
        batches = HandshakeBatches(threads=max(len(os.sched_getaffinity(0)) - 1, 1))
        _current.set(batches)
    return batches
