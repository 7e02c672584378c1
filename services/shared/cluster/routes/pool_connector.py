"""Keeps the route pools to solicited peers full.

Lost routes are redialed after a short delay, and failed dials are retried with exponential backoff.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

import trio

from natsfleet.shared.cluster.links.dial import JITTER_S, RETRY_MAX_S, RETRY_S
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.pool import RouteKey

INBOUND_GRACE_S: Final = 0.25
"""Time given to a peer that dialed first to open the rest of the pool itself."""

DialRoute: TypeAlias = Callable[[str, RouteKey], Awaitable[bool]]
"""Dials one route to a server and returns whether it was established."""


class PoolConnector:
    """Dials the missing routes to connected servers."""

    __slots__ = ("_changed", "_maintained", "_mesh")

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._maintained: set[str] = set()
        self._changed = trio.Event()

    def notify(self) -> None:
        """Wake all waiters. Call this when a route is established or closed, or a dial ends."""
        self._changed.set()
        self._changed = trio.Event()

    async def wait(self) -> None:
        """Wait for the next `notify`."""
        await self._changed.wait()

    async def maintain(self, server_id: str, dial: DialRoute, *, delay_s: float, solicited: bool) -> None:
        """Dial a server's missing routes until it disconnects. Lost routes are redialed after `delay_s`.

        Unless `solicited`, the peer first gets time to fill the pool itself. Only one task dials per server; other
        callers just wait.
        """
        if server_id in self._maintained:
            while self._mesh.knows(server_id):
                await self.wait()
            return
        self._maintained.add(server_id)
        try:
            if not solicited:
                await trio.sleep(INBOUND_GRACE_S + random.uniform(0, JITTER_S))
            async with trio.open_nursery() as nursery:
                await self._fill_pool(nursery, server_id, dial, delay_s=delay_s)
                nursery.cancel_scope.cancel()
        finally:
            self._maintained.discard(server_id)

    async def _fill_pool(self, nursery: trio.Nursery, server_id: str, dial: DialRoute, *, delay_s: float) -> None:
        busy: set[RouteKey] = set()
        seen: set[RouteKey] = set()

        async def fill(key: RouteKey) -> None:
            if key in seen:
                await trio.sleep(delay_s + random.uniform(0, JITTER_S))
            retry_s = RETRY_S
            while key in self._mesh.missing_routes(server_id) and not await dial(server_id, key):
                await trio.sleep(retry_s + random.uniform(0, JITTER_S))
                retry_s = min(2 * retry_s, RETRY_MAX_S)
            busy.discard(key)
            self.notify()

        while self._mesh.knows(server_id):
            seen.update(self._mesh.route_keys(server_id))
            for key in self._mesh.missing_routes(server_id):
                # Dial one slot at a time. The next starts when the pending one finishes.
                if key not in busy and (key.account or all(other.account for other in busy)):
                    busy.add(key)
                    nursery.start_soon(fill, key)
            await self.wait()
