"""What the system account's services know about this router's connections to other servers."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from msgspec import Struct

from natsfleet.router.config.compiler import enabled_cluster
from natsfleet.router.system.limits.tracker import Links
from natsfleet.shared.config.options.node import Options

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.registry import LeafPeer
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
    from natsfleet.shared.cluster.routes.peer import Peer
    from natsfleet.shared.system.reports import DuplicateLeafnode, EdgeSite, Enrolment, UnreachableIssuer


class Topology(Struct, frozen=True, kw_only=True):
    """Live queries about this router's routes, leafnodes and gateways."""

    peers: Callable[[], Sequence[Peer]]
    leafnodes: Callable[[], Sequence[LeafPeer]]
    clusters: Callable[[], RemoteClusters | None]
    unreachable_routes: Callable[[], list[str]]
    hub_errors: Callable[[], list[str]]
    duplicate_leafnodes: Callable[[], list[DuplicateLeafnode]]
    connected_sites: Callable[[], list[EdgeSite]] = list
    departed_sites: Callable[[], list[EdgeSite]] = list
    enrolment: Callable[[], Enrolment | None] = lambda: None
    ocsp_cache: Callable[[], Mapping[str, object]] = dict
    unreachable_issuers: Callable[[], list[UnreachableIssuer]] = list

    def route_links(self) -> Links:
        """Return the routes to each server."""
        links: dict[str, list[int]] = {}
        for peer in self.peers():
            links.setdefault(peer.info.server_id, []).append(peer.cid)
        return links

    def gateway_links(self) -> Links:
        """Return the outbound gateway to each connected cluster."""
        if (clusters := self.clusters()) is None:
            return {}
        return {name: [gateway.cid] for name in clusters.names if (gateway := clusters.outbound(name)) is not None}


def may_have_servers(options: Options) -> bool:
    return any(block is not None for block in (enabled_cluster(options), options.gateway, options.leafnodes))
