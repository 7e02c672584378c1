"""What the system account reports about leafnodes: connect events, a site's status, and duplicate names."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.events import SystemEvents
from natsfleet.router.system.peer_requests import PeerRequests

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
    from natsfleet.router.leafnodes.registry import LeafPeer, LeafRegistry
    from natsfleet.router.system.monitoring import Monitoring
    from natsfleet.router.system.sender import Sender
    from natsfleet.router.system.site_reporter import SiteReporter
    from natsfleet.router.system.topology import Topology


class LeafnodeReports:
    """`flush` publishes the queued events."""

    def __init__(
        self,
        core: RouterCore,
        registry: LeafRegistry,
        events: SystemEvents,
        peers: PeerRequests,
        nursery: trio.Nursery,
        *,
        sender: Sender,
        monitoring: Monitoring,
        has_jetstream: bool,
        flush: Callable[[], None],
    ) -> None:
        self._core = core
        self._registry = registry
        self._events = events
        self._peers = peers
        self._nursery = nursery
        self._sender = sender
        self._monitoring = monitoring
        self._has_jetstream = has_jetstream
        self._flush = flush
        self._site_reporter: SiteReporter | None = None

    def on_connected(self, peer: LeafPeer) -> None:
        """Queue the connect event. Flush it now for a solicited connection, which produces no engine event."""
        from natsfleet.router.leafnodes.client_details import describe_leafnode

        self._events.leafnode_connected(describe_leafnode(peer), solicited=peer.solicited)
        if peer.solicited:
            self._flush()

    def compare_sites(self, leafnodes: LeafConnectHandler, topology: Topology, *, has_peers: bool) -> None:
        """Start looking for the names of this hub's sites at the other nodes, and refusing clones."""
        # Lazy imports: only a hub needs them.
        from natsfleet.router.system.clones import CloneGuard
        from natsfleet.router.system.site_lists import SiteLists

        guard = CloneGuard(
            self._core,
            leafnodes.registry,
            leafnodes.duplicates,
            peers=self._peers,
            topology=topology,
            nursery=self._nursery,
        )
        leafnodes.clones = guard
        if has_peers:
            guard.listen()
        self._nursery.start_soon(SiteLists(leafnodes, self._peers, self._core.log).run, name="leafnode names")

    def report_to_hub(self, hub: LeafPeer) -> None:
        """Send this node's status to a hub for as long as the connection lasts."""
        if self._site_reporter is None:
            from natsfleet.router.system.site_reporter import SiteReporter  # Lazy import: only a site needs it.

            self._site_reporter = SiteReporter(
                self._sender.name,
                engine=self._core.engine,
                registry=self._registry,
                peers=self._peers,
                describe_router=self._monitoring.load_endpoints().describe_node,
                asks_jetstream=self._has_jetstream,
                log=self._core.log,
            )
            self._nursery.start_soon(self._site_reporter.run, name="site status")
        self._site_reporter.add_hub(hub)
