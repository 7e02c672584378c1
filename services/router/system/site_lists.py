"""Finds sites with one name at different nodes of a hub, where neither replaces the other.

Each node regularly sends the others its sites that have been connected for longer than the ping timeout. If two such
connections have one name, the older one has answered a ping since the newer one began. The lists also
tell a node that a site which has left it is connected to another.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

import msgspec
import trio

from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.router.leafnodes.duplicates import REPORTED_S, Site, SiteName
from natsfleet.router.leafnodes.registry import LeafPeer
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import LEAFNODE_SITES

INTERVAL_MIN_S: Final = 1.0
INTERVAL_MAX_S: Final = REPORTED_S / 4
"""Between these limits, the lists are sent as often as the pings."""


class SiteLists:
    """Sends this node's list, and compares all lists with it."""

    def __init__(self, leafnodes: LeafConnectHandler, peers: PeerRequests, log: Logger) -> None:
        self._leafnodes = leafnodes
        self._peers = peers
        self._log = log
        self._settled: dict[SiteName, LeafPeer] = {}
        self._is_subscribed = False

    async def run(self) -> None:
        """Send until cancelled."""
        while True:
            await trio.sleep(min(max(self._leafnodes.policy.ping_interval_ns / 1e9, INTERVAL_MIN_S), INTERVAL_MAX_S))
            with Boundary(self._log, "the list of leafnodes"):
                self._settled = {name: peer for name, peer in self._settled.items() if self._is_connected(peer)}
                if self._leafnodes.sites.has_departed:
                    self._subscribe()
                await for_each_batch(tuple(self._leafnodes.registry), self._send)

    def _is_connected(self, peer: LeafPeer) -> bool:
        return self._leafnodes.registry.find(peer.cid) is not None

    def _send(self, batch: Sequence[LeafPeer]) -> None:
        policy, now_ns, sites = self._leafnodes.policy, time.time_ns(), list[Site]()
        for peer in batch:
            is_settled = now_ns - peer.started_ns > policy.silence_max_ns(websocket=peer.websocket)
            if is_settled and peer.name and not peer.solicited:
                sites.append(site := peer.site)
                self._settled.setdefault(site.name, peer)
        if sites:
            self._subscribe()
            self._compare(sites)
            self._peers.send(LEAFNODE_SITES, msgspec.json.encode(sites), reply="")

    def _subscribe(self) -> None:
        if not self._is_subscribed:
            self._is_subscribed = True
            self._peers.subscribe(LEAFNODE_SITES, self._receive)

    def _receive(self, payload: bytes) -> None:
        sites = self._peers.decode(payload, list[Site]) or ()
        self._compare(sites)
        for site in sites:
            self._leafnodes.sites.on_connected_elsewhere(name=site.name.name, account=site.name.account, ip=site.ip)

    def _compare(self, sites: Sequence[Site]) -> None:
        for site in sites:
            own = self._settled.get(site.name)
            if own is not None and own.server_id != site.server_id and self._is_connected(own):
                self._leafnodes.duplicates.on_both_running(own.site, site, time.time())
                if self._leafnodes.clones is not None:
                    self._leafnodes.clones.on_both_admitted(own, site)
