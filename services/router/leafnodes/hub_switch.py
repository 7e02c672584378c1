"""Moves a leafnode's connection away from a hub node in lame duck mode, so that its clients only wait."""

from __future__ import annotations

from typing import Final

import trio

from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.wire.close_reasons import CloseReason

ANSWERS_S: Final = 0.25
"""The old connection stays open for this long and two round trips, to bring the responses to the last requests."""
PAUSE_MAX_S: Final = 3.0
POLL_S: Final = 0.05
HUB_DELAY_S: Final = 0.05
"""Time for the hub to close a listener, or to tell its other nodes that a connection has ended."""


class HubSwitch:
    """Pauses an account's clients while its hub connection is replaced, so that they do not get "no responders"."""

    def __init__(self, engine: ForwardingEngine, cid: int, closed: trio.Event, nursery: trio.Nursery) -> None:
        self._engine = engine
        self._cid = cid
        self._closed = closed
        self._nursery = nursery
        self._finished = trio.Event()

    async def leave(self) -> None:
        """Stop reading from the account's clients, and close the connection once their requests have been answered."""
        view = next((view for view in self._engine.leafnodes() if view.cid == self._cid), None)
        if view is None or view.account is None:
            return
        self._nursery.start_soon(self._pause_clients, view.account)
        await trio.sleep(min(ANSWERS_S + 2 * view.rtt_ns / 1e9, PAUSE_MAX_S / 3))
        self._engine.close(self._cid, CloseReason.CLIENT_CLOSED)
        await self._closed.wait()
        # The hub's other nodes must see this connection end, or they would take the next one for a loop.
        await trio.sleep(HUB_DELAY_S)

    async def finish(self, cid: int | None) -> None:
        """Resume the clients, once the new connection, if there is one, has brought the hub's interest."""
        before = 0
        with trio.move_on_after(PAUSE_MAX_S):
            while cid is not None:
                await trio.sleep(POLL_S)
                count = next((view.subscriptions for view in self._engine.leafnodes() if view.cid == cid), None)
                if count is None or 0 < count == before:
                    break
                before = count
        self._finished.set()

    async def _pause_clients(self, account: int) -> None:
        paused = self._engine.pause_clients(account)
        try:
            with trio.move_on_after(PAUSE_MAX_S):
                await self._finished.wait()
        finally:
            for cid in paused:
                self._engine.resume_peer(cid)
