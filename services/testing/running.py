"""Lets the package work with or without an event loop: its context manager, and its calls of asynchronous code."""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import TracebackType
from typing import Generic, TypeVar

import anyio
from anyio.to_thread import run_sync

T = TypeVar("T")


def run_blocking(function: Callable[[], Awaitable[T]]) -> T:
    """Run an asynchronous function in a thread of its own, because the caller's may already have an event loop."""
    with ThreadPoolExecutor(max_workers=1) as thread:
        return thread.submit(anyio.run, function).result()


class Running(Generic[T]):
    """Use it in `with`, or in `async with` under asyncio or trio, which waits in a thread.

    `start` leaves its clean-up on the stack. That also runs if `start` fails, or if the task is cancelled.
    """

    def __init__(self, start: Callable[[ExitStack], T]) -> None:
        self._start = start
        self._stack: ExitStack | None = None
        self._lock = threading.Lock()
        self._owner_pid = os.getpid()

    def __enter__(self) -> T:
        with self._lock, ExitStack() as stack:
            if self._stack is not None:
                raise RuntimeError("this context manager has already been entered")
            self._owner_pid = os.getpid()
            started = self._start(stack)
            self._stack = stack.pop_all()
            return started

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if os.getpid() != self._owner_pid:
            return  # A forked child is leaving the block, and its parent still uses the servers.
        with self._lock:
            stack = self._stack
            self._stack = None
            if stack is not None:
                stack.__exit__(kind, error, traceback)

    async def __aenter__(self) -> T:
        try:
            return await run_sync(self.__enter__)
        except anyio.get_cancelled_exc_class():
            # asyncio's own cancellation does not wait for the thread, which completes the start.
            await self.__aexit__(None, None, None)
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            with anyio.CancelScope(shield=True):
                await run_sync(self.__exit__, kind, error, traceback)
        except anyio.get_cancelled_exc_class():
            # The shield does not stop asyncio's own cancellation, which can come before the thread has begun.
            self.__exit__(kind, error, traceback)
            raise
