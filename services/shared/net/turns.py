"""The order in which the steps of logins run when they have to wait for the processor.

Served in order of arrival, a long queue spends all its work on clients that are about to give up. Here, those that can
still finish go before those that are late.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, Generic, TypeVar

import trio
from msgspec import Struct

LATE_S: Final = 1.0
"""Half of the 2 s that most clients allow for a login. One that has waited this long may give up, or may have already."""
TURN_TIMELY_S: Final = LATE_S / 4
"""A login that waits for one of its `Turns` may have spent `LATE_S` in the listener's backlog already."""
OVERDUE_S: Final = 3.0
"""A client that is still connected after this long has a long timeout."""
SHARED_TURN: Final = 8
"""One turn in this many ignores urgency and goes to whoever is overdue, so that nobody waits for ever."""

_Item = TypeVar("_Item")


class Waited(Struct, Generic[_Item], frozen=True):
    """An item of a `LoginQueue`, and the time at which it began to wait."""

    item: _Item
    since: float

    def is_late(self, now: float) -> bool:
        return now - self.since >= LATE_S


class LoginQueue(Generic[_Item]):
    """Gives out urgent items first, then the oldest that has waited less than `timely_s`, and then the newest."""

    __slots__ = ("_late", "_timely", "_timely_s", "_turns", "_urgent")

    def __init__(self, *, timely_s: float = LATE_S) -> None:
        self._timely_s = timely_s
        self._urgent: deque[Waited[_Item]] = deque()
        self._timely: deque[Waited[_Item]] = deque()
        self._late: deque[Waited[_Item]] = deque()
        self._turns = 0

    def __len__(self) -> int:
        return len(self._urgent) + len(self._timely) + len(self._late)

    def push(self, item: _Item, *, since: float, is_urgent: bool = False) -> None:
        (self._urgent if is_urgent else self._timely).append(Waited(item, since))

    def count_timely(self, now: float) -> int:
        """Return the number of items that are neither urgent nor late."""
        while self._timely and now - self._timely[0].since >= self._timely_s:
            self._late.append(self._timely.popleft())
        return len(self._timely)

    def pop(self, now: float) -> Waited[_Item]:
        """Remove the next item. The caller follows with `count_turn`, unless the item's client has gone."""
        has_timely = self.count_timely(now) > 0
        is_shared = self._turns % SHARED_TURN == SHARED_TURN - 1
        if is_shared and self._late and now - self._late[0].since >= OVERDUE_S:
            return self._late.popleft()
        if self._urgent and not (is_shared and (has_timely or self._late)):
            return self._urgent.popleft()
        return self._timely.popleft() if has_timely else self._late.pop()

    def count_turn(self) -> None:
        self._turns += 1


class _Waiter:
    __slots__ = ("granted", "has_left")

    def __init__(self) -> None:
        self.granted = trio.Event()
        self.has_left = False


class Turns:
    """Lets `count` tasks work at a time. The others wait in the order of a `LoginQueue`."""

    __slots__ = ("_free", "_waiters")

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiters: LoginQueue[_Waiter] = LoginQueue(timely_s=TURN_TIMELY_S)

    def count_timely(self) -> int:
        """Return the number of tasks that have recently begun to wait, and are not urgent."""
        return self._waiters.count_timely(trio.current_time())

    @asynccontextmanager
    async def take(self, *, is_urgent: bool) -> AsyncIterator[None]:
        """Hold a turn. This is a checkpoint only if it has to wait. A turn that is cancelled does not count as one."""
        if self._free:
            self._free -= 1
        else:
            await self._wait(is_urgent=is_urgent)
        try:
            yield
            self._waiters.count_turn()
        finally:
            self._pass_on()

    async def _wait(self, *, is_urgent: bool) -> None:
        self._waiters.push(waiter := _Waiter(), since=trio.current_time(), is_urgent=is_urgent)
        try:
            await waiter.granted.wait()
        except trio.Cancelled:
            waiter.has_left = True
            if waiter.granted.is_set():
                self._pass_on()
            raise

    def _pass_on(self) -> None:
        while self._waiters:
            if not (waiter := self._waiters.pop(trio.current_time()).item).has_left:
                waiter.granted.set()
                return
        self._free += 1
