"""Close the newest connections of accounts that are over a limit.

That happens when a limit is lowered, when servers admit connections at the same moment, and when a partition heals.
Counts only raise the question: what closes is decided from the servers' current lists of connections.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from msgspec import Struct

from natsfleet.router.connections.counts import Count
from natsfleet.router.connections.metadata import decode_metadata, log_prefix_from_metadata
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.limits.surplus import ConnectionPage, ConnzResponse, select_surplus
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.identity.permissions import UNLIMITED
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.registry import LeafPeer

RESPONSE_TIMEOUT_S: Final = 2.0
RETRY_FIRST_S: Final = 0.1
RETRY_MAX_S: Final = 5.0
CLIENTS_PER_ROUND_MAX: Final = 2048
CONCURRENT_ACCOUNTS_MAX: Final = 16
NO_LIMITS: Final = Count(UNLIMITED, UNLIMITED)


class Node(Struct, frozen=True, kw_only=True):
    """The enforcer's access to this node.

    `list_connections` returns the CONNZ response for an account and request body. `close` closes connections
    on whichever router has them, and `announce` publishes an account's CONNS event.
    """

    leafnodes: Callable[[], Sequence[LeafPeer]]
    list_connections: Callable[[str, bytes], Awaitable[bytes]]
    close: Callable[[list[int]], None]
    announce: Callable[[str], None]


class LimitEnforcer:
    """Enforces `max_connections` and `max_leafnodes` on established connections."""

    def __init__(self, core: RouterCore, requests: PeerRequests, node: Node, nursery: trio.Nursery) -> None:
        self._core = core
        self._requests = requests
        self._node = node
        self._nursery = nursery
        self._over_limit: set[str] = set()
        self._limiter = trio.CapacityLimiter(CONCURRENT_ACCOUNTS_MAX)

    def limits(self, name: str) -> Count:
        """Return an account's limits."""
        account = self._core.connect_handler.config.directory.accounts.get(name)
        return NO_LIMITS if account is None else Count(account.max_connections, account.max_leafnodes)

    def close_local_surplus(self, name: str) -> None:
        """After a change of limits, close what exceeds them on this router alone.

        As in nats-server, leafnodes count against `max_connections` here, so that a limit of 0 closes them too.
        """
        core, limits, local = self._core, self.limits(name), self._core.counts.local[name]
        if not _exceeds(Count(local.clients + local.leafnodes, local.leafnodes), limits):
            return
        leafnodes = sorted((peer.started_ns, peer.cid) for peer in self._node.leafnodes() if peer.account == name)
        kept_leafnodes = leafnodes[: limits.leafnodes] if limits.leafnodes >= 0 else leafnodes
        surplus = leafnodes[len(kept_leafnodes) :]
        if limits.clients >= 0:
            views = core.engine.connections(core.engine.client_ids(core.numbers.number(name)))
            clients = [(decode_metadata(view.metadata).started_ns, view.cid) for view in views if view.metadata]
            surplus += sorted(clients + kept_leafnodes)[limits.clients :]
        self.close([cid for _, cid in surplus])

    def close(self, cids: Sequence[int], *, log_text: str = errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED) -> None:
        """Close those of the connections that this router has."""
        core, text = self._core, errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED
        prefixes = {peer.cid: peer.log_prefix for peer in self._node.leafnodes()}
        for view in core.engine.connections([cid for cid in cids if cid not in prefixes]):
            if view.metadata:
                prefixes[view.cid] = log_prefix_from_metadata(view.cid, decode_metadata(view.metadata))
        for cid in cids:
            if cid in prefixes:
                core.log.error(f"{prefixes[cid]} - {log_text}")
            core.engine.close(cid, CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED, text)

    def check(self, accounts: Iterable[str]) -> None:
        """Start closing connections in those of the accounts that are over a limit. Only the first router does this."""
        for name in accounts:
            if name not in self._over_limit and self._is_over_limit(name):
                self._over_limit.add(name)
                self._nursery.start_soon(self._enforce, name, name="account limits")

    def _is_over_limit(self, name: str) -> bool:
        counts, limits = self._core.counts, self.limits(name)
        return limits != NO_LIMITS and counts.on_node(name) != Count() and _exceeds(counts.everywhere(name), limits)

    async def _enforce(self, name: str) -> None:
        retry_s = RETRY_FIRST_S
        while self._is_over_limit(name):
            has_closed = False
            async with self._limiter:
                with Boundary(self._core.log, "the enforcement of an account's limits"):
                    has_closed = await self._close_surplus(name)
            retry_s = RETRY_FIRST_S if has_closed else min(2 * retry_s, RETRY_MAX_S)
            with trio.move_on_after(retry_s):
                while self._is_over_limit(name):
                    await trio.sleep(RETRY_FIRST_S)
        self._over_limit.remove(name)

    async def _close_surplus(self, name: str) -> bool:
        """Run one round and return whether any connection of this node was selected."""
        counts = self._core.counts
        pages = await self._list_newest(name)
        leafnodes = {page.server_id: counts.remote.of(page.server_id).get(name, Count()).leafnodes for page in pages}
        leafnodes[self._requests.server_id] = counts.on_node(name).leafnodes
        surplus = select_surplus(pages, limits=self.limits(name), leafnodes=leafnodes)
        own = [connection.cid for connection in surplus if connection.server_id == self._requests.server_id]
        if own:
            self._node.close(own)
        elif surplus:
            # nats-server compares the total with the limit only when a CONNS event arrives.
            self._node.announce(name)
        return bool(own)

    async def _list_newest(self, name: str) -> list[ConnectionPage]:
        requests, total, limits = self._requests, self._core.counts.everywhere(name), self.limits(name)
        # A surplus leafnode may be older than every client.
        has_surplus_leafnodes = 0 <= limits.leafnodes < total.leafnodes
        clients = total.clients if has_surplus_leafnodes else min(total.clients - limits.clients, CLIENTS_PER_ROUND_MAX)
        body = msgspec.json.encode({"sort": "uptime", "limit": max(clients, 0) + total.leafnodes + 1})
        pages: dict[str, ConnectionPage] = {}
        expected = self._core.counts.remote.sources(name)

        def add(payload: bytes) -> bool:
            if (response := requests.decode(payload, ConnzResponse)) is not None:
                pages.setdefault(response.data.server_id, response.data)
            return expected <= pages.keys()

        # In these subjects PING stands for all accounts.
        if expected and name != "PING" and "." not in name and is_valid_literal_subject(name):
            await requests.gather(f"$SYS.REQ.ACCOUNT.{name}.CONNZ", body, timeout_s=RESPONSE_TIMEOUT_S, is_last=add)
        pages.pop(requests.server_id, None)
        add(await self._node.list_connections(name, body))
        return list(pages.values())


def _exceeds(count: Count, limits: Count) -> bool:
    return 0 <= limits.clients < count.clients or 0 <= limits.leafnodes < count.leafnodes
