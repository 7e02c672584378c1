"""Admits one server at a time under the name of a leafnode that has streams of its own.

Two servers with one JetStream domain would both answer for its streams, so the hub's copies would mix their messages.
A newcomer is refused while any node of the hub has a connection of another server with its name. That node pings the
connection and closes it if it is dead, so a device that has restarted gets in with one of its next attempts.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
import trio

from natsfleet.router.auth.result import Rejected
from natsfleet.router.leafnodes.duplicates import REMEMBERED_MAX, Duplicates, Site, SiteName
from natsfleet.router.leafnodes.policy import reject_leafnode
from natsfleet.router.leafnodes.registry import LeafPeer, LeafRegistry
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.router.system.topology import Topology
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.internal_subjects import LEAFNODE_CLONES, LEAFNODE_HOLDERS

REFUSAL: Final = "Another server with this name is connected, or was a moment ago"
ANSWER_TIMEOUT_S: Final = 0.5
"""A login waits so long for the hub's other nodes. One that is down or accepts no leafnodes does not answer."""
PING_TIMEOUT_S: Final = 3.0
ROUND_TRIPS: Final = 4
"""A connection is dead if it is silent for so many of its round trips beyond `PING_TIMEOUT_S`."""
PINGS: Final = 2
"""What arrives after the first ping may have been sent before the server stopped."""
BAN_S: Final = 30.0
"""A proven clone stays out for this long, so that it cannot take the name while the original reconnects."""

_HELD: Final = b"held"
_FREE: Final = b"free"


class CloneGuard:
    """A connection claims its name before it is admitted, and keeps it until it closes."""

    def __init__(
        self,
        core: RouterCore,
        registry: LeafRegistry,
        duplicates: Duplicates,
        *,
        peers: PeerRequests,
        topology: Topology,
        nursery: trio.Nursery,
    ) -> None:
        self._engine = core.engine
        self._log = core.log
        self._registry = registry
        self._duplicates = duplicates
        self._peers = peers
        self._topology = topology
        self._nursery = nursery
        self._claims: dict[int, Site] = {}
        self._cids: dict[SiteName, set[int]] = {}
        self._pinged: set[int] = set()
        self._banned_until: dict[str, float] = {}
        """By server ID, the oldest first."""

    def has_claimed(self, cid: int) -> bool:
        return cid in self._claims

    def release(self, cid: int) -> None:
        if (site := self._claims.pop(cid, None)) is None:
            return
        self._cids[site.name].remove(cid)
        if not self._cids[site.name]:
            del self._cids[site.name]

    def start_claim(self, peer: LeafPeer, on_result: Callable[[Rejected | None], None]) -> None:
        """Run `claim` in the background."""
        self._add(peer)
        abort = partial(self._engine.close, peer.cid, CloseReason.INTERNAL_ERROR, errors.INTERNAL_ERROR)

        async def run() -> None:
            with Boundary(self._log, "the login of a leafnode", on_failure=abort):
                on_result(await self._decide(peer))

        self._nursery.start_soon(run, name="leafnode login")

    async def claim(self, peer: LeafPeer) -> Rejected | None:
        """Return the refusal if another server has the name."""
        self._add(peer)
        return await self._decide(peer)

    def on_both_admitted(self, own: LeafPeer, other: Site) -> None:
        """Close one of two servers that nodes have admitted while they could not reach each other."""
        if self.has_claimed(own.cid) and own.server_id > other.server_id:
            self._engine.close(own.cid, CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION, REFUSAL)

    def _add(self, peer: LeafPeer) -> None:
        """Of two logins at the same time, at least one finds the other, because each claims before it asks."""
        self._claims[peer.cid] = peer.site
        self._cids.setdefault(peer.site.name, set()).add(peer.cid)

    async def _decide(self, peer: LeafPeer) -> Rejected | None:
        is_banned = self._banned_until.get(peer.server_id, 0) > trio.current_time()
        if is_banned:
            self.release(peer.cid)  # Its claim must not keep the original out. Its question renews the ban.
        is_held = self._challenge(peer.site) or await self._ask_other_nodes(peer.site)
        if not is_held and not is_banned:
            return None
        self.release(peer.cid)
        return reject_leafnode(CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION, REFUSAL)

    async def _ask_other_nodes(self, site: Site) -> bool:
        unanswered = len(self._topology.route_links())
        has_gateways = bool(self._topology.gateway_links())
        if not unanswered and not has_gateways:
            return False

        def is_last(answer: bytes) -> bool:
            nonlocal unanswered
            unanswered -= 1
            return answer == _HELD or (unanswered == 0 and not has_gateways)

        question = msgspec.json.encode(site)
        return _HELD in await self._peers.gather(
            LEAFNODE_HOLDERS, question, timeout_s=ANSWER_TIMEOUT_S, is_last=is_last
        )

    def listen(self) -> None:
        """Answer the hub's other nodes."""
        self._peers.serve(LEAFNODE_HOLDERS, self._answer)
        self._peers.subscribe(LEAFNODE_CLONES, lambda payload: self._ban(payload.decode(errors="replace")))

    def _answer(self, request: Delivery) -> None:
        if (site := self._peers.decode(request.payload, Site)) is not None:
            self._peers.respond(request, _HELD if self._challenge(site) else _FREE)

    def _challenge(self, newcomer: Site) -> bool:
        """Return whether another server has the name at this node, and find out whether it still runs."""
        cids = self._cids.get(newcomer.name, ())
        holders = [cid for cid in cids if self._claims[cid].server_id != newcomer.server_id]
        for cid in holders:
            if cid not in self._pinged and (holder := self._registry.find(cid)) is not None:
                self._pinged.add(cid)
                self._nursery.start_soon(self._check, holder, newcomer, name="leafnode ping")
        return bool(holders)

    async def _check(self, holder: LeafPeer, newcomer: Site) -> None:
        with Boundary(self._log, "the ping of a leafnode"):
            if await self._answers_pings(holder.cid):
                self._duplicates.on_both_running(holder.site, newcomer, time.time())
                self._ban(newcomer.server_id)
                self._peers.send(LEAFNODE_CLONES, newcomer.server_id.encode(errors="replace"), reply="")
            else:
                reason = CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION
                self._engine.close(holder.cid, reason, reason.text)
        self._pinged.remove(holder.cid)

    async def _answers_pings(self, cid: int) -> bool:
        for _ in range(PINGS):
            if (before := self._engine.leafnode(cid)) is None:
                return False
            self._engine.send_to_peer(cid, b"PING\r\n")
            await trio.sleep(PING_TIMEOUT_S + ROUND_TRIPS * before.rtt_ns / 1e9)
            after = self._engine.leafnode(cid)
            if after is None or after.last_in_ns == before.last_in_ns:
                return False
        return True

    def _ban(self, server_id: str) -> None:
        self._banned_until.pop(server_id, None)
        self._banned_until[server_id] = trio.current_time() + BAN_S
        if len(self._banned_until) > REMEMBERED_MAX:
            del self._banned_until[next(iter(self._banned_until))]
