"""Runs the key exchanges and signatures of TLS handshakes in small batches, those between servers first.

A batch runs in a thread if it is worth the switch and there is a processor to spare. While batches are waiting,
listeners begin no more handshakes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from natsfleet.shared.linux.process import cpu_limit
from natsfleet.shared.net.turns import Turns

THREAD_BATCH_MIN: Final = 4
BATCH_MAX: Final = 8
"""Bounds the time for which a batch holds up the event loop or an urgent handshake."""
BACKLOG_MAX: Final = 2 * BATCH_MAX
"""Number of unfinished steps for each thread, above which listeners begin no more handshakes."""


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


class _Lane:
    """The steps of one urgency. `next` is the batch that still takes steps."""

    __slots__ = ("backlog", "is_urgent", "next", "progress")

    def __init__(self, *, is_urgent: bool) -> None:
        self.is_urgent = is_urgent
        self.next = _Batch()
        self.backlog = 0
        self.progress = trio.lowlevel.ParkingLot()


class HandshakeBatches:
    """Collects steps into batches. A step must release the GIL. Without `threads`, all batches run in the event loop."""

    def __init__(self, *, threads: int) -> None:
        self._has_threads = threads > 0
        self._limiter = trio.CapacityLimiter(max(threads, 1))
        self._turns = Turns(max(threads, 1))
        self._backlog_max = BACKLOG_MAX * max(threads, 1)
        self._lanes = {is_urgent: _Lane(is_urgent=is_urgent) for is_urgent in (False, True)}

    async def run(self, step: Callable[[], None], *, is_urgent: bool = False) -> None:
        """Run `step` and raise its exception, if any. A cancellation takes effect after the step."""
        lane = self._lanes[is_urgent]
        if len(lane.next.steps) == BATCH_MAX:
            lane.next = _Batch()
        batch, index = lane.next, len(lane.next.steps)
        batch.steps.append(step)
        lane.backlog += 1
        if index == 0:
            with trio.CancelScope(shield=True):
                await self._lead(batch, lane)
        else:
            try:
                await batch.done.wait()
            except trio.Cancelled:
                with trio.CancelScope(shield=True):
                    await batch.done.wait()
                raise
        if index in batch.errors:
            raise batch.errors.pop(index)

    async def wait_for_capacity(self, *, is_urgent: bool = False) -> None:
        """Wait while too many steps of this urgency are unfinished."""
        lane = self._lanes[is_urgent]
        while lane.backlog > self._backlog_max:
            await lane.progress.park()

    async def _lead(self, batch: _Batch, lane: _Lane) -> None:
        async with self._turns.take(is_urgent=lane.is_urgent):
            await trio.lowlevel.checkpoint()  # The other steps of this iteration of the event loop join the batch.
            if lane.next is batch:
                lane.next = _Batch()
            if self._has_threads and len(batch.steps) >= THREAD_BATCH_MIN:
                await trio.to_thread.run_sync(batch.run, limiter=self._limiter)
            else:
                batch.run()
        lane.backlog -= len(batch.steps)
        batch.done.set()
        lane.progress.unpark_all()


_current: Final = trio.lowlevel.RunVar[HandshakeBatches | None]("handshake batches", default=None)


def handshake_batches() -> HandshakeBatches:
    """Return the instance that all listeners of this event loop share."""
    if (batches := _current.get()) is None:
        batches = HandshakeBatches(threads=cpu_limit() - 1)
        _current.set(batches)
    return batches
