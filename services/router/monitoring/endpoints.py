"""The router's table of system request endpoints."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.monitoring.account_endpoints import AccountEndpoints
from natsfleet.router.monitoring.connection_endpoints import ConnectionEndpoints
from natsfleet.router.monitoring.explain.endpoints import ExplainEndpoints
from natsfleet.router.monitoring.pages import gatewayz, leafz, nodez, process, routez, varz
from natsfleet.router.monitoring.pages.certificates import certificate_expiries
from natsfleet.router.monitoring.pages.connz import Clock
from natsfleet.router.monitoring.pages.gatewayz import GatewayzOptions
from natsfleet.router.monitoring.pages.leafz import LeafzOptions
from natsfleet.router.monitoring.pages.listeners import ActiveConfig, gateway_block
from natsfleet.router.monitoring.pages.process import DisabledJsz, ExpvarzOptions, IpqueueszOptions, Profilez
from natsfleet.router.monitoring.pages.routez import RoutezOptions
from natsfleet.router.monitoring.pages.varz import VarzOptions
from natsfleet.router.monitoring.sources import MonitoringSources, ProfilezOptions
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.views import SubscriptionView
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.linux.process import usable_cores
from natsfleet.shared.linux.usage import NodeUsage, core_count
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.process.steps import Steps
from natsfleet.shared.system.healthz import (
    Healthz,
    HealthzOptions,
    build_healthz,
    check_listeners,
    check_options,
    check_routers,
)
from natsfleet.shared.system.jetstream_status import JszOptions, RaftzOptions
from natsfleet.shared.system.reports import RouterReport
from natsfleet.shared.system.requests import (
    Endpoint,
    EndpointError,
    EndpointTable,
    OptionsT,
    Requester,
    RequestOptions,
    SystemServices,
)
from natsfleet.shared.system.server_info import server_info
from natsfleet.shared.wire.times import rfc3339

if TYPE_CHECKING:
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
    from natsfleet.shared.cluster.routes.peer import Peer


class Idz(Struct, frozen=True):
    name: str
    host: str
    id: str


class ServerName(Struct, frozen=True):
    id: str
    name: str


class RouterEndpoints:
    """Serves monitoring requests. `next_seq` supplies sequence numbers for system messages."""

    def __init__(self, plan: RolePlan, sources: MonitoringSources, *, next_seq: Callable[[], int]) -> None:
        self._plan = plan
        self._sources = sources
        self._next_seq = next_seq
        self._usage = NodeUsage(plan.node_pid)
        self._http_requests: dict[str, int] = {}
        account_endpoints = AccountEndpoints(
            sources, config=lambda: self._config, server=lambda: self._services.server_block()
        )
        table: EndpointTable = {
            "IDZ": Endpoint(self._idz, RequestOptions, wrapper=""),
            "STATSZ": Endpoint(self._statsz, RequestOptions, wrapper="statsz"),
            "VARZ": Endpoint(self._varz, VarzOptions),
            "SERVERZ": Endpoint(self._serverz, RequestOptions),
            "NODEZ": Endpoint(self._nodez, RequestOptions),
            "HEALTHZ": Endpoint(self._healthz, HealthzOptions),
            "ROUTEZ": Endpoint(self._routez, RoutezOptions),
            "GATEWAYZ": Endpoint(self._gatewayz, GatewayzOptions),
            "LEAFZ": Endpoint(self._leafz, LeafzOptions),
            "ACCOUNT.LEAFZ": Endpoint(self._account_leafz, LeafzOptions),
            "JSZ": Endpoint(
                lambda *_: DisabledJsz(server_id=sources.server_id, now=rfc3339(sources.wall_ns())), JszOptions
            ),
            "ACCOUNT.JSZ": Endpoint(_no_jetstream, JszOptions),
            "RELOAD": Endpoint(self._reload, RequestOptions),
            "PROFILEZ": Endpoint(self._profilez, ProfilezOptions),
            "EXPVARZ": Endpoint(self._expvarz, ExpvarzOptions),
            # A router has no internal queues to report, and no Raft groups.
            "IPQUEUESZ": Endpoint(lambda *_: {}, IpqueueszOptions),
            "RAFTZ": Endpoint(lambda *_: {}, RaftzOptions),
            **account_endpoints.table(),
            **ConnectionEndpoints(sources).table(),
            **ExplainEndpoints(sources).table(),
        }
        self._table = {name: self._with_http_counters(endpoint) for name, endpoint in table.items()}

    def _with_http_counters(self, endpoint: Endpoint[OptionsT]) -> Endpoint[OptionsT]:
        """Wrap an endpoint so that it records the HTTP counters sent by the monitor."""

        def handle(options: OptionsT, requester: Requester) -> object:
            if requester.is_trusted:
                self._http_requests |= options.http_requests
            return endpoint.handler(options, requester)

        return replace(endpoint, handler=handle)

    def reload(self, options: Options, loaded_ns: int) -> None:
        """Apply options loaded at wall-clock time `loaded_ns`. Must be called before the first request."""
        plan = self._plan
        directory = self._sources.connect_handler.config.directory
        info = server_info(options, plan.identity)
        self._services = SystemServices(info, wall_ns=self._sources.wall_ns, next_seq=self._next_seq)
        self._expiries = list(dict.fromkeys(nodez.file_expiries(options)))
        self._config = ActiveConfig(
            identity=plan.identity,
            options=options,
            ports=plan.ports,
            git_commit=plan.git_commit,
            system_account=directory.system_account or "",
            auth_required=directory.auth_required,
            started_ns=plan.started_ns,
            loaded_ns=loaded_ns,
            certificate_expiries=certificate_expiries(options),
        )

    def change_accounts(self, options: Options, loaded_ns: int) -> None:
        """Apply options that differ only in their accounts."""
        self._config = replace(self._config, options=options, loaded_ns=loaded_ns)

    def handle(self, name: str, body: bytes, *, requester: Requester) -> Steps[bytes | None]:
        """Run an endpoint and return its response, or None if there is nothing to send."""
        self._refresh_cluster_name()
        return self._services.handle_in_steps(self._table[name], body, requester)

    def _refresh_cluster_name(self) -> None:
        """Pick up the current cluster name, which can change while the cluster forms."""
        name, services = self._advertised().cluster, self._services
        if name != services.info.cluster:
            services.info = replace(services.info, cluster=name)

    def _advertised(self) -> varz.Advertised:
        templates = self._sources.connect_handler.config.templates
        client, websocket = templates[ListenerKind.CLIENT], templates.get(ListenerKind.WEBSOCKET)
        return varz.Advertised(
            cluster=client.cluster,
            urls=client.connect_urls,
            ws_urls=() if websocket is None else websocket.connect_urls,
        )

    def encode_reload_result(self, error: str) -> bytes:
        """Encode the response to RELOAD. `error` is empty on success."""
        return self._services.status_response(error)

    def _expvarz(self, options: ExpvarzOptions, requester: Requester) -> process.Expvarz:
        return process.expvarz(
            memory_bytes=self._usage.memory_bytes() + self._sources.separate_usage.memory_bytes(),
            argv=self._plan.argv,
            totals=self._sources.totals(),
            waiting_events=self._sources.engine.pending_events(),
            dropped_events=self._sources.engine.dropped_events(),
        )

    def _profilez(self, options: ProfilezOptions, requester: Requester) -> Profilez | None:
        """Return an error for an invalid request. Otherwise start the profile, which responds when it finishes."""
        if reason := process.validate_profile_request(options, is_trusted=requester.is_trusted):
            return Profilez(None, reason)
        self._sources.profile(requester, options)
        return None

    def encode_response(self, data: object) -> bytes:
        """Encode a deferred response."""
        return self._services.data_response(data)

    def _reload(self, options: RequestOptions, requester: Requester) -> None:
        """Request a reload from the supervisor. The response is sent when it completes."""
        self._sources.reload(requester)

    def _idz(self, options: RequestOptions, requester: Requester) -> Idz:
        info = self._services.info
        return Idz(info.name, info.host, info.id)

    def _healthz(self, options: HealthzOptions, requester: Requester) -> Healthz:
        node = self._config.options
        ports = {
            "websocket": node.websocket and node.websocket.port,
            "server": node.port,
            "leafnode": node.leafnodes and node.leafnodes.port,
        }
        closed = [name for name, port in ports.items() if port] if self._sources.is_lame_duck() else []
        silent_count = self._sources.count_silent_routers()
        fault = check_options(options) or check_listeners(closed) or check_routers(options, silent_count=silent_count)
        return build_healthz(options, [fault] if fault else [])

    def _serverz(self, options: RequestOptions, requester: Requester) -> dict[str, list[ServerName]]:
        others = nodez.visible_servers(self._sources, self._config.options, cluster=self._services.info.cluster)
        return {"servers": [ServerName(server_id, name) for server_id, name in others.items()]}

    def _nodez(self, options: RequestOptions, requester: Requester) -> RouterReport:
        return self.describe_node()

    def describe_node(self) -> RouterReport:
        """Return the data of the `NODEZ` response."""
        return nodez.nodez(self._sources, self._config.options, self._expiries, self._plan)

    def _resource_usage(self) -> varz.ResourceUsage:
        return varz.ResourceUsage(
            memory_bytes=self._usage.memory_bytes() + self._sources.separate_usage.memory_bytes(),
            cpu_percent=round(self._usage.cpu_percent() + self._sources.separate_usage.cpu_percent(), 1),
            cores=core_count(),
            usable_cores=usable_cores(),
        )

    def _varz(self, options: RequestOptions, requester: Requester) -> varz.Varz:
        peers = self._sources.peers()
        return varz.varz(
            self._config,
            self._resource_usage(),
            now_ns=self._sources.wall_ns(),
            totals=self._sources.totals(),
            http_requests=self._http_requests,
            routes=len(peers),
            remotes=_count_servers(peers),
            leafnodes=len(self._sources.leafnodes()),
            clusters=self._sources.clusters(),
            advertised=self._advertised(),
            jetstream=self._sources.jetstream_stats(),
            ocsp_cache=self._sources.ocsp_cache(),
        )

    def _statsz(self, options: RequestOptions, requester: Requester) -> varz.Statsz:
        leafnode_accounts = {peer.account for peer in self._sources.leafnodes()}
        active = sum(view.connections > 0 or name in leafnode_accounts for name, view in self._sources.accounts())
        peers, clusters = self._sources.peers(), self._sources.clusters()
        return varz.statsz(
            self._config,
            self._resource_usage(),
            totals=self._sources.totals(),
            active_accounts=active,
            routes=self._route_statistics(peers) if peers else (),
            other_servers=len(self._sources.other_servers()),
            gateways=self._gateway_statistics(clusters) if clusters is not None else (),
            jetstream=self._sources.jetstream_stats(),
        )

    @property
    def _cluster(self) -> ClusterOptions:
        return self._config.options.cluster or ClusterOptions()

    def _route_statistics(self, peers: Sequence[Peer]) -> list[routez.RouteStat]:

        return routez.statistics(
            routez.build_rows(peers, self._sources.engine, compression=self._cluster.compression.mode)
        )

    def _gateway_statistics(self, clusters: RemoteClusters) -> list[gatewayz.GatewayStat]:

        return gatewayz.gateway_traffic(clusters, self._sources.engine.gateways())

    def _routez(self, options: RoutezOptions, requester: Requester) -> routez.Routez:
        sources = self._sources
        peers = sources.peers()
        name = self._services.info.name
        if not peers:
            return routez.Routez(
                server_id=sources.server_id, server_name=name, now=rfc3339(sources.wall_ns()), num_routes=0, routes=[]
            )

        clock = Clock(engine_ns=sources.engine.now_ns(), wall_ns=sources.wall_ns())
        subs = dict[int, list[SubscriptionView]]()
        if options.subscriptions or options.subscriptions_detail:
            for sub in sources.engine.subscriptions([peer.cid for peer in peers]):
                subs.setdefault(sub.cid, []).append(sub)
        interest = routez.Interest(subs=subs, detailed=options.subscriptions_detail, account_name=sources.numbers.name)
        cluster = self._cluster
        rows = routez.build_rows(peers, sources.engine, compression=cluster.compression.mode)
        return routez.routez(
            rows,
            clock,
            server_id=sources.server_id,
            server_name=name,
            permissions=cluster.permissions or Permissions(),
            interest=interest,
        )

    def _account_leafz(self, options: LeafzOptions, requester: Requester) -> leafz.Leafz:
        return self._leafz(replace(options, account=requester.account), requester)

    def _leafz(self, options: LeafzOptions, requester: Requester) -> leafz.Leafz:
        sources = self._sources
        name = options.account
        peers = {peer.cid: peer for peer in sources.leafnodes() if not name or peer.account == name}

        views = [view for view in sources.engine.leafnodes() if view.cid in peers]
        modes = sources.engine.compressions([view.cid for view in views])
        subjects: dict[int, list[str]] = {}
        if options.subscriptions:
            subjects = {cid: list[str]() for cid in peers}
            for sub in sources.engine.subscriptions(list(peers)):
                subjects[sub.cid].append(sub.subject.decode(errors="replace"))
        engine_ns = sources.engine.now_ns()
        leafs = [
            leafz.describe_leaf(
                peers[view.cid],
                view,
                mode=mode,
                subjects=subjects.get(view.cid),
                engine_ns=engine_ns,
                with_user=options.auth,
            )
            for view, mode in zip(views, modes, strict=True)
        ]
        return leafz.Leafz(
            server_id=sources.server_id, now=rfc3339(sources.wall_ns()), leafnodes=len(leafs), leafs=leafs
        )

    def _gatewayz(self, options: GatewayzOptions, requester: Requester) -> gatewayz.Gatewayz:
        sources = self._sources
        clusters = sources.clusters()
        page = gatewayz.Gatewayz(
            server_id=sources.server_id, now=rfc3339(sources.wall_ns()), outbound_gateways={}, inbound_gateways={}
        )
        if clusters is None:
            return page

        clock = Clock(engine_ns=sources.engine.now_ns(), wall_ns=sources.wall_ns())
        names = gatewayz.AccountNames(
            all=tuple(sources.connect_handler.config.directory.accounts), by_number=sources.numbers.name
        )
        listener = gateway_block(self._config, clusters)
        page = replace(page, name=clusters.name, host=listener.host, port=listener.port)
        return gatewayz.add_connections(page, options, clusters, sources.engine, names=names, clock=clock)


def _no_jetstream(options: JszOptions, requester: Requester) -> None:
    raise EndpointError("jetstream not enabled")


def _count_servers(peers: Sequence[Peer]) -> int:
    """Count the distinct servers among these routes."""
    return len({peer.info.server_id for peer in peers})
