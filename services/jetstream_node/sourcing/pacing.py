"""Spreads the requests of a stream's sources over time, so that thousands of them do not delay other accounts."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

import trio

IN_FLIGHT_MAX: Final = 16
HOLD_S: Final = 0.05
"""How long an unanswered request counts as in flight. Origins that are down must not hold up the others."""


class _Turn(NamedTuple):
    ended: trio.Event
    expires_at_s: float


class Pacer:
    """Lets requests start in the order of their arrival, with at most `IN_FLIGHT_MAX` recent ones unanswered."""

    def __init__(self) -> None:
        self._queue = trio.StrictFIFOLock()
        self._turns: deque[_Turn] = deque()

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait until a request may start. It is in flight for the duration of the block."""
        async with self._queue:
            if len(self._turns) >= IN_FLIGHT_MAX:
                if not (oldest := self._turns[0]).ended.is_set():
                    with trio.move_on_at(oldest.expires_at_s):
                        await oldest.ended.wait()
                self._turns.popleft()
            turn = _Turn(trio.Event(), trio.current_time() + HOLD_S)
            self._turns.append(turn)
        try:
            yield
        finally:
            turn.ended.set()
