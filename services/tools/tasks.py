"""Runs a command on trio, and lets it do several things at once without exception groups."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from types import FrameType
from typing import Generic, TypeVar, TypeVarTuple

import trio

from natsfleet.shared.client.errors import raise_first_error
from natsfleet.tools.command import STOPPING

T = TypeVar("T")
Item = TypeVar("Item")
Arguments = TypeVarTuple("Arguments")


def run_async(command: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments) -> T:
    """Run a command inside `run_command`.

    Ctrl-C raises KeyboardInterrupt in the command's own task, at its next wait. The connections stay open, so it can undo
    its work. A further Ctrl-C also interrupts a call that blocks.
    """

    async def main() -> T:
        defer = signal.getsignal(signal.SIGINT)
        assert callable(defer), "trio has installed its handler"
        was_interrupted = False

        def on_interrupt(number: int, frame: FrameType | None) -> None:
            nonlocal was_interrupted
            if was_interrupted and not trio.lowlevel.currently_ki_protected():
                raise KeyboardInterrupt
            was_interrupted = True
            STOPPING.set()
            defer(number, frame)

        signal.signal(signal.SIGINT, on_interrupt)
        try:
            return await command(*arguments)
        finally:
            signal.signal(signal.SIGINT, defer)

    return trio.run(main, restrict_keyboard_interrupt_to_checkpoints=True)


@asynccontextmanager
async def open_tasks() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that raises the first error of its tasks."""
    with raise_first_error():
        async with trio.open_nursery() as nursery:
            yield nursery


async def map_at_once(function: Callable[[Item], Awaitable[T]], items: Iterable[Item]) -> list[T]:
    """Call a function with all items at once, and return the results in order. An error cancels the other calls."""
    results: dict[int, T] = {}

    async def call(index: int, item: Item) -> None:
        results[index] = await function(item)

    async with open_tasks() as tasks:
        for index, item in enumerate(items):
            tasks.start_soon(call, index, item)
    return [results[index] for index in range(len(results))]


async def compute(function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call a function in a thread. It must change nothing that lasts, because Ctrl-C does not wait for it."""
    return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)


class Job(Generic[T]):
    """A call that runs ahead of the task that needs its result. Its error is raised only when that task asks."""

    def __init__(self, call: Callable[[], Awaitable[T]]) -> None:
        self._call = call
        self._done = trio.Event()
        self._result: T
        self._error: Exception | None = None

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Pass this to `Nursery.start`, so that jobs begin in order. Tasks from `start_soon` begin in any."""
        task_status.started()
        try:
            self._result = await self._call()
        except Exception as error:
            self._error = error
        self._done.set()

    async def result(self) -> T:
        await self._done.wait()
        if self._error is not None:
            raise self._error
        return self._result
