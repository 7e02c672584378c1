"""Send the JetStream role the state that only the router has: routes, gateways, hub offers and lame duck mode."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.role_link.info import HubRefusal, JetStreamInfo, RemoteCluster, RouterInfo, info_line
from natsfleet.shared.wire.untrusted_json import decode_json

if TYPE_CHECKING:
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
    from natsfleet.shared.cluster.routes.mesh import Mesh


def expected_nodes(configured: Collection[str], reached: Mapping[str, str], *, jetstream: Mapping[str, bool]) -> int:
    """Return an upper bound on the number of JetStream nodes. Bootstrapping the meta group needs a quorum of them.

    `reached` maps each route URL to a server ID, empty for this server; `jetstream` is keyed by server ID. A URL counts
    until it is known to lead to this server, a duplicate, or a server without JetStream. The result is at least 2, so
    that no node bootstraps alone.
    """
    return max(_count_nodes(configured, reached, jetstream), 2)


def _count_nodes(configured: Collection[str], reached: Mapping[str, str], jetstream: Mapping[str, bool]) -> int:
    others = ({reached.get(url, url) for url in configured} - {""}) | jetstream.keys()
    return sum(jetstream.get(server, True) for server in others) + 1


class JetStreamLink:
    """The `LinkHandler` for the JetStream role.

    `on_deferral` receives whether that role defers API requests to the hub.
    """

    def __init__(
        self, engine: ForwardingEngine, *, routes: Collection[str], on_deferral: Callable[[bool], None]
    ) -> None:
        self._engine = engine
        self._on_deferral = on_deferral
        self.on_cluster_time: Callable[[int], None] = lambda time_ns: None
        self._cid: int | None = None
        self._hub_offset_ns: int | None = None
        """The hub's time minus the monotonic time."""
        self._info = RouterInfo(
            expected_nodes=expected_nodes(routes, {}, jetstream={}),
            routed_nodes=_count_nodes(routes, {}, {}),
            follows_claims=True,
        )

    def update_routes(self, mesh: Mesh, *, configured: Collection[str], reached: Mapping[str, str]) -> None:
        """Report the current routes after one connects or disconnects."""
        jetstream = {peer.info.server_id: peer.info.has_jetstream for peer in mesh.peers}
        expected = expected_nodes(configured, reached, jetstream=jetstream)
        connected = frozenset(filter(mesh.is_complete, mesh.servers))
        routed = _count_nodes(configured, reached, jetstream)
        self._update(replace(self._info, expected_nodes=expected, routed_nodes=routed, connected=connected))

    def update_gateways(self, clusters: RemoteClusters) -> None:
        """Report the current gateways after one connects or disconnects."""
        gateways = tuple(
            RemoteCluster(
                name,
                is_configured=clusters.is_configured(name),
                is_connected=clusters.outbound(name) is not None,
                is_in_domain=clusters.shares_meta_scope(name),
            )
            for name in clusters.names
        )
        self._update(replace(self._info, gateways=gateways))

    def update_outages(self, accounts: frozenset[str]) -> None:
        """Report the accounts whose stream leaders should leave this node."""
        self._update(replace(self._info, disconnected_accounts=accounts))

    def extend_hub(self) -> None:
        """Report that the hub offers to share its JetStream domain."""
        self._update(replace(self._info, extends_hub=True))

    def report_refusal(self, refusal: HubRefusal) -> None:
        """Report that a hub does not share its JetStream domain."""
        self._update(replace(self._info, hub_refusal=refusal))

    def report_hub_time(self, time_ns: int) -> None:
        """Report the present time of a hub."""
        self._hub_offset_ns = time_ns - time.monotonic_ns()
        self._send()

    def ask_for_cluster_time(self) -> None:
        """Have `on_cluster_time` called regularly, if this node is in a cluster."""
        self._update(replace(self._info, wants_cluster_time=True))

    def join_nats_server(self) -> None:
        """Report that nats-server peers run JetStream in this cluster."""
        self._update(replace(self._info, joins_nats_server=True))

    def enter_lame_duck(self) -> None:
        """Report that the router entered lame duck mode."""
        self._update(replace(self._info, lame_duck=True))

    def report_silent_routers(self, count: int) -> None:
        """Report how many of the node's other routers have stopped answering."""
        self._update(replace(self._info, silent_routers=count))

    def on_reload(self, at_ns: int) -> None:
        """Report that the router reloaded the configuration file."""
        self._update(replace(self._info, reloaded_ns=at_ns))

    def _update(self, info: RouterInfo) -> None:
        if info != self._info:
            self._info = info
            self._send()

    def _send(self) -> None:
        if self._cid is not None:
            hub_time_ns = 0 if self._hub_offset_ns is None else self._hub_offset_ns + time.monotonic_ns()
            self._engine.send_to_peer(self._cid, info_line(replace(self._info, hub_time_ns=hub_time_ns)))

    def on_open(self, cid: int) -> None:
        self._cid = cid
        self._send()

    def on_info(self, cid: int, text: bytes) -> None:
        info = decode_json(text, JetStreamInfo)
        if info.cluster_time_ns is None:
            self._on_deferral(info.defers_to_hub)
        else:
            self.on_cluster_time(info.cluster_time_ns)

    def on_close(self, cid: int) -> None:
        if cid == self._cid:
            self._cid = None
