"""Lets the pool carry a pinned account to each peer that has no dedicated route for it, because it does not pin it.

Interest belongs to the connection on which it arrives. Only the side that pins the account therefore needs to act.
"""

from __future__ import annotations

from typing import Final

import trio

from natsfleet.shared.cluster.routes.engine_transport import EngineRouteTransport
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.pool import RouteKey, slot_of

DEDICATED_WAIT_S: Final = 2.0
"""How long a new route of the pool leaves the pinned accounts to their own routes, so that they need not move."""


class PooledPins:
    """Follows the routes of a mesh."""

    def __init__(self, mesh: Mesh, transport: EngineRouteTransport) -> None:
        self._mesh = mesh
        self._transport = transport
        self._waiting: set[int] = set()

    def on_joined(self, peer: Peer, nursery: trio.Nursery) -> None:
        """Handle a route that the engine has got."""
        if peer.key.account:
            self._update(peer.info.server_id, peer.key.account)
        elif self._list_accounts():
            self._waiting.add(peer.cid)
            nursery.start_soon(self._wait_for_dedicated_routes, peer)

    def on_left(self, peer: Peer) -> None:
        if peer.key.account:
            self._update(peer.info.server_id, peer.key.account)

    def on_reload(self) -> None:
        """Keep newly pinned accounts in the pool. Call this before the engine learns that they are pinned."""
        for server_id in self._mesh.servers:
            for account in self._list_accounts():
                self._update(server_id, account)

    async def _wait_for_dedicated_routes(self, peer: Peer) -> None:
        await trio.sleep(DEDICATED_WAIT_S)
        self._waiting.discard(peer.cid)
        for account in self._list_accounts():
            self._update(peer.info.server_id, account)

    def _list_accounts(self) -> list[str]:
        config = self._mesh.pool_config
        return [account for account in config.pinned if account != config.system_account]

    def _update(self, server_id: str, account: str) -> None:
        config = self._mesh.pool_config
        pooled = self._mesh.get_route(server_id, RouteKey(slot=slot_of(account, size=config.size)))
        if pooled is None or pooled.cid in self._waiting or account == config.system_account:
            return
        is_pooled = self._mesh.get_route(server_id, RouteKey(account=account)) is None
        self._transport.set_pooled_pin(pooled.cid, account, is_pooled=is_pooled)
