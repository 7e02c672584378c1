"""Interest that the control plane has the router watch: the receiver of a backup, the Raft subjects of other nodes."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import trio

from services.jetstream_node.keeping import Keeping
from services.shared.engine.streams import CONTROL_PLANE_WATCH


class InterestWatches:
    """Only literal subscriptions count, not wildcards that match."""

    def __init__(self, keeping: Keeping) -> None:
        self._keeping = keeping
        self._ids = itertools.count(CONTROL_PLANE_WATCH)
        self._callbacks: dict[int, Callable[[bool], None]] = {}

    def watch(self, account: int, subject: str, on_change: Callable[[bool], None]) -> int:
        """Calls `on_change` with the current state and with each change. Without a router there is no interest."""
        watch = next(self._ids)
        self._callbacks[watch] = on_change
        self._keeping.watch(account, subject, "", watch)
        return watch

    async def subscribed(self, account: int, subject: str) -> None:
        """Returns once the subject has a subscriber."""
        await self._wait(account, subject, lambda interested: interested)

    async def flush(self, account: int) -> None:
        """Returns once the router has processed all that was sent to it before."""
        await self._wait(account, "_", lambda interested: True)

    async def _wait(self, account: int, subject: str, is_enough: Callable[[bool], bool]) -> None:
        done = trio.Event()
        watch = self.watch(account, subject, lambda interested: done.set() if is_enough(interested) else None)
        try:
            await done.wait()
        finally:
            del self._callbacks[watch]
            self._keeping.forget_watch(watch)

    def report(self, watch: int, interested: bool) -> None:
        """Takes an `interest` event of the engine."""
        if (on_change := self._callbacks.get(watch)) is not None:
            on_change(interested)
