"""Calls from the listener's asyncio thread into the resolver's trio thread, which owns all state."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import TypeVar

import trio

T = TypeVar("T")


class TrioCalls:
    """Create it in the trio thread. The listener's connection limit bounds the number of pending calls."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._sender, self._receiver = trio.open_memory_channel[Callable[[], Awaitable[None]]](math.inf)

    async def serve(self) -> None:
        """Run calls concurrently until cancelled."""
        async with trio.open_nursery() as nursery:
            async for call in self._receiver:
                nursery.start_soon(call)

    async def run(self, function: Callable[[], Awaitable[T]]) -> T:
        """From asyncio, run `function` in trio. Return its result or raise its exception."""
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()  # The call completes even if the request is cancelled.

        async def call() -> None:
            try:
                result.set_result(await function())
            except Exception as error:
                result.set_exception(error)

        self._token.run_sync_soon(self._sender.send_nowait, call)
        return await asyncio.wrap_future(result)

    def call_soon(self, function: Callable[[], None]) -> None:
        """From asyncio, run `function` in trio without waiting for it."""
        self._token.run_sync_soon(function)

    async def ping(self) -> None:
        """From asyncio, wait until the trio thread responds."""
        await self.run(trio.lowlevel.checkpoint)
