"""Start and reload the routes and gateways. Their code is imported only if they are configured."""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

import trio
from msgspec import Struct

from natsfleet.router.config.compiler import (
    enabled_cluster,
    enabled_gateway,
    has_cluster_name,
    may_have_peers,
)
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.passwords import is_bcrypt
from natsfleet.shared.net.tls import ChecksFor
from natsfleet.shared.process.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    RolePlan,
)
from natsfleet.shared.wire.close_reasons import CloseReason

if TYPE_CHECKING:
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
    from natsfleet.shared.cluster.gateways.service import GatewayService, GatewayTls
    from natsfleet.shared.cluster.links.dial import ErrorReporting
    from natsfleet.shared.cluster.links.tls import LinkTls
    from natsfleet.shared.cluster.routes.engine_transport import EngineRouteTransport
    from natsfleet.shared.cluster.routes.local_server import LocalServer
    from natsfleet.shared.cluster.routes.mesh import Mesh
    from natsfleet.shared.cluster.routes.peer import Peer
    from natsfleet.shared.cluster.routes.service import RouteService
    from natsfleet.shared.config.options.cluster import ClusterOptions

ROUTES_STARTUP_TIMEOUT_S: Final = 0.5
"""Maximum wait for the first route to each peer at startup. It is short, because a silent peer uses all of it."""
INTEREST_TIMEOUT_S: Final = 2.0
"""Maximum further wait for the interest of the peers that have answered. Clients use the other nodes meanwhile."""
BCRYPT_TIMEOUT_S: Final = 5.0
"""Replaces both of these if the routes' password is a bcrypt hash, because a peer checks it again for each route."""
INTEREST_POLL_S: Final = 0.005


class ClusterLayers(Struct, frozen=True, kw_only=True):
    """The transport settings of routes and gateways; None where they are disabled."""

    routes: LinkTls | None
    gateways: GatewayTls | None


class ClusterService:
    """Owns a router's routes and gateways. `on_change` receives each new cluster name or URL list."""

    def __init__(
        self, plan: RolePlan, core: RouterCore, config: LiveConfig, *, on_change: Callable[[AdvertisedCluster], None]
    ) -> None:
        self._plan = plan
        self._engine = core.engine
        self._numbers = core.numbers
        self._log = core.log
        self._config = config
        self._on_change = on_change
        self._routes: RouteService | None = None
        self._route_transport: EngineRouteTransport | None = None
        self._gateways: GatewayService | None = None
        self._relayed: set[str] = set()
        self.on_refused: Callable[[CloseReason, str], None] = lambda reason, detail: None
        """Called for a server whose inbound handshake fails."""

    def peers(self) -> Sequence[Peer]:
        """Return the connected routes."""
        return () if self._routes is None else self._routes.mesh.peers

    def remote_clusters(self) -> RemoteClusters | None:
        """Return the gateway state, or None without gateways."""
        return None if self._gateways is None else self._gateways.clusters

    def prepare(self, options: Options, checks: ChecksFor) -> ClusterLayers:
        """Load the transport settings without applying them. Raise ValueError for invalid TLS files."""
        routes, gateways = None, None
        if (cluster := enabled_cluster(options)) is not None and self._plan.router_number == 1:
            from natsfleet.shared.cluster.routes.engine_transport import build_route_tls

            routes = build_route_tls(cluster, checks)
        if (gateway := enabled_gateway(options)) is not None:
            from natsfleet.router.cluster.gateways import build_gateway_tls

            gateways = build_gateway_tls(gateway, checks)
        return ClusterLayers(routes=routes, gateways=gateways)

    def start_gateways(self, nursery: trio.Nursery, layers: GatewayTls) -> GatewayService:
        """Start the gateways. Call this before `start_routes`, because route INFO carries the gateway URL."""
        from natsfleet.router.cluster.gateways import EngineGatewayTransport, build_gateway_identity, configure_gateway
        from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
        from natsfleet.shared.cluster.gateways.service import GatewayService

        options = self._config.options
        gateway = enabled_gateway(options)
        assert gateway is not None, "gateways must be enabled"
        local = build_gateway_identity(options, gateway, identity=self._plan.identity, ports=self._plan.ports)
        configured = {remote.name: remote.urls for remote in gateway.gateways}
        configure_gateway(self._engine, local)
        self._gateways = GatewayService(
            RemoteClusters(local, configured=configured, reject_unknown=gateway.reject_unknown),
            gateway,
            transport=EngineGatewayTransport(self._engine, options),
            tls=layers,
            reporting=_error_reporting(options),
            log=self._log,
        )
        self._gateways.on_refused = self.on_refused
        nursery.start_soon(self._gateways.run, self._listener(GATEWAY_LISTENER), name="gateways")
        return self._gateways

    def start_routes(self, nursery: trio.Nursery, layers: LinkTls) -> RouteService:
        """Start accepting and dialing routes."""
        from natsfleet.shared.cluster.routes.account_slots import build_pool_config
        from natsfleet.shared.cluster.routes.engine_transport import EngineRouteTransport
        from natsfleet.shared.cluster.routes.mesh import Mesh
        from natsfleet.shared.cluster.routes.service import RouteService

        options, directory = self._config.options, self._config.directory
        cluster = enabled_cluster(options)
        assert cluster is not None, "clustering must be enabled"
        mesh = Mesh(
            self._route_identity(cluster), build_pool_config(cluster, directory.accounts, directory.system_account)
        )
        self._route_transport = EngineRouteTransport(self._engine, self._numbers, options, cluster)
        from natsfleet.shared.cluster.routes.dialer import RouteSettings

        self._routes = RouteService(
            mesh,
            RouteSettings(options=cluster, tls=layers, reporting=_error_reporting(options)),
            transport=self._route_transport,
            on_change=self._on_change,
            log=self._log,
        )
        self._routes.gateways, self._routes.on_refused = self._gateways, self.on_refused
        if not has_cluster_name(options):
            self._log.info(f"Cluster name is {mesh.name}")
        nursery.start_soon(self._routes.run, self._listener(CLUSTER_LISTENER), name="routes")
        return self._routes

    async def wait_for_routes(self) -> None:
        """Wait until each configured route has been tried once, and the interest of the connected nodes has arrived.

        Before that, a request for a stream or a service on another node would get "no responders".
        """
        if self._routes is not None:
            cluster = enabled_cluster(self._config.options)
            is_hashed = cluster is not None and is_bcrypt(cluster.password)
            with trio.move_on_after(BCRYPT_TIMEOUT_S if is_hashed else ROUTES_STARTUP_TIMEOUT_S):
                await self._routes.dialer.tried.wait()
            with trio.move_on_after(BCRYPT_TIMEOUT_S if is_hashed else INTEREST_TIMEOUT_S):
                while not self._ask_for_interest(self._routes.mesh):
                    await trio.sleep(INTEREST_POLL_S)

    def _ask_for_interest(self, mesh: Mesh) -> bool:
        """Return whether every route to a natsfleet node is up and has answered a PING, and ping those that have not."""
        peers = [peer for peer in mesh.peers if peer.info.follows_claims]
        answered = {view.cid for view in self._engine.routes() if view.rtt_ns}
        silent = [peer.cid for peer in peers if peer.cid not in answered]
        for cid in silent:
            self._engine.measure_rtt(cid)
        return not silent and all(mesh.has_all_routes(peer.info.server_id) for peer in peers)

    def reload(self, layers: ClusterLayers) -> None:
        """Apply the active options and the `layers` prepared from them, and update cluster peers."""
        options, directory = self._config.options, self._config.directory
        if self._gateways is not None and layers.gateways is not None:
            self._gateways.tls = layers.gateways
        if not may_have_peers(options):
            return
        from natsfleet.shared.cluster.routes.account_slots import build_pool_config, register_accounts

        cluster, routes, transport = enabled_cluster(options), self._routes, self._route_transport
        pools = build_pool_config(cluster, directory.accounts, directory.system_account)
        if routes is not None and transport is not None and cluster is not None and layers.routes is not None:
            local = self._route_identity(cluster)
            # Close obsolete routes first so that no updates are sent over them.
            transport.reload(options, cluster, [peer.cid for peer in routes.mesh.peers])
            from natsfleet.shared.cluster.routes.dialer import RouteSettings

            routes.reload(
                local, pools, RouteSettings(options=cluster, tls=layers.routes, reporting=_error_reporting(options))
            )
        register_accounts(
            self._engine, pools, (*directory.accounts, *self._relayed), directory.system_account, self._numbers
        )

    def pins_any(self, names: Collection[str]) -> bool:
        """Return whether the cluster block gives one of these accounts a dedicated route."""
        cluster = enabled_cluster(self._config.options)
        return cluster is not None and any(name in names for name in cluster.accounts)

    def change_accounts(self, names: Collection[str]) -> None:
        """Register changed accounts. Those that `pins_any` reports need `reload` instead."""
        self._register(name for name in names if name in self._config.directory.accounts)

    def relay_account(self, name: str) -> None:
        """Pass interest and messages between gateways and routes for an account that is not loaded."""
        if self._gateways is not None:
            self._relayed.add(name)
            self._register([name])

    def _register(self, names: Iterable[str]) -> None:
        from natsfleet.shared.cluster.routes.account_slots import build_pool_config, register_accounts

        accounts, system = self._config.directory.accounts, self._config.directory.system_account
        if self._routes is None:
            pools = build_pool_config(None, (), system)
        else:
            pools = self._routes.mesh.set_accounts(accounts)
        register_accounts(self._engine, pools, names, system, self._numbers)

    def has_interest(self, account: str, subject: str) -> bool:
        """Return whether this server knows of a subscriber to a subject, here or on another server."""
        return self._engine.has_interest(self._numbers.number(account), [subject.encode()]).has_interest[0]

    def reaches_jetstream(self) -> bool:
        """Return whether this server belongs to a cluster or supercluster in which natsfleet runs JetStream."""
        options, clusters = self._config.options, self.remote_clusters()
        return (
            (options.jetstream is not None and enabled_cluster(options) is not None)
            or any(peer.info.has_jetstream for peer in self.peers())
            or (clusters is not None and clusters.reaches_jetstream())
        )

    def enter_lame_duck(self) -> None:
        """Tell route peers to stop advertising this server, and remote clusters to connect to another node."""
        if self._routes is not None:
            self._routes.enter_lame_duck()
            if self._gateways is not None:
                self._gateways.enter_lame_duck()

    def close_listeners(self) -> None:
        """Refuse new routes and gateways."""
        for service in (self._routes, self._gateways):
            if service is not None:
                service.accepting.cancel()

    async def wait_gateways_moved(self) -> None:
        """Wait a limited time until the remote clusters have connected to another node."""
        if self._gateways is not None:
            await self._gateways.wait_moved()

    def _route_identity(self, cluster: ClusterOptions) -> LocalServer:
        from natsfleet.router.cluster.routes import build_route_identity

        url = "" if self._gateways is None else self._gateways.clusters.url
        return build_route_identity(self._config.options, cluster, self._plan, gateway_url=url)

    def _listener(self, name: str) -> socket.socket:
        return socket.socket(fileno=self._plan.sockets[name])


def _error_reporting(options: Options) -> ErrorReporting:
    from natsfleet.shared.cluster.links.dial import ErrorReporting

    return ErrorReporting(connect=options.connect_error_reports, reconnect=options.reconnect_error_reports)
