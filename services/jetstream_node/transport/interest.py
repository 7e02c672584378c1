"""Watches subject interest through the router, to detect backup receivers, failed peers and the origins of sources."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

import trio

from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.engine.messages import CONTROL_PLANE_WATCH, RESPONDER_WATCH

_BRIEF_WAIT_S: Final = 0.05


class InterestWatches:
    """The control plane's interest watches. Except for `watch_responders`, only literal subscriptions count."""

    def __init__(self, store: WorkerClient) -> None:
        self._store = store
        self._ids = itertools.count(CONTROL_PLANE_WATCH)
        self._callbacks: dict[int, Callable[[bool], None]] = {}

    def watch(self, account: int, subject: str, on_change: Callable[[bool], None]) -> int:
        """Call `on_change` with the current interest and on every change.

        Interest is false while the router is disconnected.
        """
        return self._start(next(self._ids), account, subject, on_change)

    def watch_responders(self, account: int, subject: str, on_change: Callable[[bool], None]) -> int:
        """Like `watch`, for whoever may answer an API request. Each further server that connects is reported too."""
        return self._start(next(self._ids) | RESPONDER_WATCH, account, subject, on_change)

    def _start(self, watch: int, account: int, subject: str, on_change: Callable[[bool], None]) -> int:
        self._callbacks[watch] = on_change
        self._store.watch(account, subject, "", watch)
        return watch

    def unwatch(self, watch: int) -> None:
        del self._callbacks[watch]
        self._store.unwatch(watch)

    async def wait_for_subscriber(self, account: int, subject: str) -> None:
        """Wait until the subject has a subscriber."""
        await self._wait(account, subject, lambda interested: interested)

    async def flush(self, account: int) -> None:
        """Wait until the router has processed everything sent to it so far."""
        await self._wait(account, "_", lambda interested: True)

    async def flush_briefly(self, account: int) -> None:
        """Like `flush`, but give up soon, so that a frozen router does not keep a stream from changing its leader."""
        with trio.move_on_after(_BRIEF_WAIT_S):
            await self.flush(account)

    async def wait_confirmed(self, request: Callable[[int], None]) -> None:
        """Call `request` with a new watch ID, and wait until the router confirms under that ID."""
        done, watch = trio.Event(), next(self._ids)
        self._callbacks[watch] = lambda _: done.set()
        try:
            request(watch)
            await done.wait()
        finally:
            del self._callbacks[watch]

    async def _wait(self, account: int, subject: str, predicate: Callable[[bool], bool]) -> None:
        done = trio.Event()
        watch = self.watch(account, subject, lambda interested: done.set() if predicate(interested) else None)
        try:
            await done.wait()
        finally:
            self.unwatch(watch)

    def on_interest(self, watch: int, interested: bool) -> None:
        """Handle an interest change from the engine."""
        if (on_change := self._callbacks.get(watch)) is not None:
            on_change(interested)
