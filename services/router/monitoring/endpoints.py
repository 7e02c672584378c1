"""The router's table of system request endpoints."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from services.router.auth.directory import ListenerKind
from services.router.monitoring.account_endpoints import AccountEndpoints
from services.router.monitoring.connection_endpoints import ConnectionEndpoints
from services.router.monitoring.explain.endpoints import ExplainEndpoints
from services.router.monitoring.pages import healthz, nodez, process, standalone, varz
from services.router.monitoring.pages.certificates import certificate_expiries
from services.router.monitoring.sources import MonitoringSources
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.node import Options
from services.shared.engine.views import SubscriptionView
from services.shared.identity.permissions import Permissions
from services.shared.process.role_plan import RolePlan
from services.shared.process.usage import ProcessUsage, core_count, usable_cores
from services.shared.system.requests import Endpoint, EndpointError, Request, Requester, SystemServices
from services.shared.system.server_info import server_info

if TYPE_CHECKING:
    from services.shared.cluster.gateways.remote_clusters import RemoteClusters
    from services.shared.cluster.routes.peer import Peer

HTTP_REQUESTS: Final = "http_requests"
"""Request option through which this node's monitor passes its HTTP request counters. Ignored from other requesters."""


class RouterEndpoints:
    """Serves monitoring requests. `next_seq` supplies sequence numbers for system messages."""

    def __init__(self, plan: RolePlan, sources: MonitoringSources, *, next_seq: Callable[[], int]) -> None:
        self._plan = plan
        self._sources = sources
        self._next_seq = next_seq
        self._usage = ProcessUsage()
        self._http_requests: dict[str, int] = {}
        account_endpoints = AccountEndpoints(
            sources, config=lambda: self._config, server=lambda: self._services.server_json()
        )
        table: Mapping[str, Endpoint] = {
            "IDZ": Endpoint(self._idz, wrapper=""),
            "STATSZ": Endpoint(self._statsz, wrapper="statsz"),
            "VARZ": Endpoint(self._varz, kind="VarzEventOptions"),
            "SERVERZ": Endpoint(self._serverz),
            "NODEZ": Endpoint(self._nodez),
            "HEALTHZ": Endpoint(self._healthz, kind="HealthzEventOptions", field_types=healthz.OPTION_TYPES),
            "ROUTEZ": Endpoint(
                self._routez,
                kind="RoutezEventOptions",
                field_types={"subscriptions": "bool", "subscriptions_detail": "bool"},
            ),
            "GATEWAYZ": Endpoint(
                self._gatewayz, kind="GatewayzEventOptions", field_types=standalone.GATEWAYZ_OPTION_TYPES
            ),
            "LEAFZ": Endpoint(self._leafz, kind="LeafzEventOptions", field_types=standalone.LEAFZ_OPTION_TYPES),
            "JSZ": Endpoint(
                self._standalone(standalone.jsz), kind="JszEventOptions", field_types=standalone.JSZ_OPTION_TYPES
            ),
            "ACCOUNT.JSZ": Endpoint(_no_jetstream, kind="JszEventOptions", field_types=standalone.JSZ_OPTION_TYPES),
            "RELOAD": Endpoint(self._reload),
            **self._process_table(),
            "ACCOUNT.LEAFZ": Endpoint(
                self._account_leafz, kind="LeafzEventOptions", field_types=standalone.LEAFZ_OPTION_TYPES
            ),
            **account_endpoints.table(),
            **ConnectionEndpoints(sources).table(),
            **ExplainEndpoints(sources).table(),
        }
        self._table = {name: self._with_http_counters(endpoint) for name, endpoint in table.items()}

    def _with_http_counters(self, endpoint: Endpoint) -> Endpoint:
        """Wrap an endpoint so that it records the HTTP counters sent by the monitor."""

        def handle(request: Request) -> Any:
            if request.requester.is_trusted:
                self._http_requests |= request.options.get(HTTP_REQUESTS, {})
            return endpoint.handler(request)

        return replace(endpoint, handler=handle, field_types={**endpoint.field_types, HTTP_REQUESTS: "map"})

    def reload(self, options: Options, loaded_ns: int) -> None:
        """Apply options loaded at wall-clock time `loaded_ns`. Must be called before the first request."""
        plan = self._plan
        directory = self._sources.connect_handler.config.directory
        info = server_info(options, plan.identity)
        self._services = SystemServices(info, wall_ns=self._sources.wall_ns, next_seq=self._next_seq)
        self._expiries = list(dict.fromkeys(nodez.file_expiries(options)))
        self._config = varz.ActiveConfig(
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

    def handle(self, name: str, body: bytes, *, requester: Requester) -> bytes | None:
        """Run an endpoint and return its response, or None if there is nothing to send."""
        self._refresh_cluster_name()
        return self._services.handle(self._table[name], body, requester)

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

    def _process_table(self) -> Mapping[str, Endpoint]:
        def expvarz(request: Request) -> dict[str, Any]:
            engine = self._sources.engine
            return process.expvarz(
                memory_bytes=self._usage.memory_bytes(),
                argv=self._plan.argv,
                totals=self._sources.totals(),
                waiting_events=engine.pending_events(),
                dropped_events=engine.dropped_events(),
            )

        return {
            "PROFILEZ": Endpoint(
                self._profilez,
                kind="ProfilezEventOptions",
                field_types=process.PROFILEZ_OPTION_TYPES,
            ),
            "EXPVARZ": Endpoint(expvarz, kind="ExpvarzEventOptions"),
            "IPQUEUESZ": Endpoint(
                lambda request: process.ipqueuesz(),
                kind="IpqueueszEventOptions",
                field_types=process.IPQUEUESZ_OPTION_TYPES,
            ),
            "RAFTZ": Endpoint(
                lambda request: process.raftz(), kind="RaftzEventOptions", field_types=process.RAFTZ_OPTION_TYPES
            ),
        }

    def _profilez(self, request: Request) -> dict[str, Any] | None:
        """Return an error for an invalid request. Otherwise start the profile, which responds when it finishes."""
        options, requester = request.options, request.requester
        if reason := process.validate_profile_request(options, is_trusted=requester.is_trusted):
            return {"profile": None, "error": reason}
        self._sources.profile(requester, options)
        return None

    def encode_response(self, data: dict[str, Any]) -> bytes:
        """Encode a deferred response."""
        return self._services.data_response(data)

    def _reload(self, request: Request) -> None:
        """Request a reload from the supervisor. The response is sent when it completes."""
        self._sources.reload(request.requester)

    def _idz(self, request: Request) -> dict[str, Any]:
        info = self._services.info
        return {"name": info.name, "host": info.host, "id": info.id}

    def _healthz(self, request: Request) -> dict[str, Any]:
        options = self._config.options
        ports = {
            "websocket": options.websocket and options.websocket.port,
            "server": options.port,
            "leafnode": options.leafnodes and options.leafnodes.port,
        }
        closed = [name for name, port in ports.items() if port] if self._sources.is_lame_duck() else []
        return healthz.healthz(request.options, closed=closed)

    def _serverz(self, request: Request) -> dict[str, Any]:
        others = nodez.visible_servers(self._sources, self._config.options, cluster=self._services.info.cluster)
        return {"servers": [{"id": server_id, "name": name} for server_id, name in others.items()]}

    def _nodez(self, request: Request) -> object:
        report = nodez.nodez(self._sources, self._config.options, self._expiries, supervisor_pid=self._plan.node_pid)
        return msgspec.to_builtins(report)

    def _resource_usage(self) -> varz.ResourceUsage:
        return varz.ResourceUsage(
            memory_bytes=self._usage.memory_bytes(),
            cpu_percent=self._usage.cpu_percent(),
            cores=core_count(),
            usable_cores=usable_cores(),
        )

    def _varz(self, request: Request) -> dict[str, Any]:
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

    def _statsz(self, request: Request) -> dict[str, Any]:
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

    def _route_statistics(self, peers: Sequence[Peer]) -> list[dict[str, Any]]:
        # Lazy import: only needed with routes.
        from services.router.monitoring.pages import routez

        return routez.statistics(
            routez.build_rows(peers, self._sources.engine.views, compression=self._cluster.compression.mode)
        )

    def _gateway_statistics(self, clusters: RemoteClusters) -> list[dict[str, Any]]:
        # Lazy import: only needed with gateways.
        from services.router.monitoring.pages.gatewayz import gateway_traffic

        return gateway_traffic(clusters, self._sources.engine.views.gateways())

    def _routez(self, request: Request) -> dict[str, Any]:
        sources = self._sources
        peers = sources.peers()
        name = self._services.info.name
        if not peers:
            return standalone.routez(server_id=sources.server_id, server_name=name, now_ns=sources.wall_ns())
        # Lazy import: only needed with routes.
        from services.router.monitoring.pages import routez
        from services.router.monitoring.pages.connz import Clock

        clock = Clock(engine_ns=sources.engine.totals()["now_ns"], wall_ns=sources.wall_ns())
        options, subs = request.options, dict[int, list[SubscriptionView]]()
        if options.get("subscriptions") or options.get("subscriptions_detail"):
            for sub in sources.engine.views.subscriptions([peer.cid for peer in peers]):
                subs.setdefault(sub.cid, []).append(sub)
        interest = routez.Interest(
            subs=subs, detailed=bool(options.get("subscriptions_detail")), account_name=sources.numbers.name
        )
        cluster = self._cluster
        rows = routez.build_rows(peers, sources.engine.views, compression=cluster.compression.mode)
        return routez.routez(
            rows,
            clock,
            server_id=sources.server_id,
            server_name=name,
            permissions=cluster.permissions or Permissions(),
            interest=interest,
        )

    def _account_leafz(self, request: Request) -> dict[str, Any]:
        return self._leafz(Request(options={**request.options, "account": request.requester.account}))

    def _leafz(self, request: Request) -> dict[str, Any]:
        sources, options = self._sources, request.options
        name = options.get("account", "")
        peers = {peer.cid: peer for peer in sources.leafnodes() if not name or peer.account == name}
        if not peers:
            return standalone.leafz(server_id=sources.server_id, now_ns=sources.wall_ns())
        # Lazy import: only needed with leafnodes.
        from services.router.monitoring.pages import leafz

        views = [view for view in sources.engine.views.leafnodes() if view.cid in peers]
        modes = sources.engine.views.compressions([view.cid for view in views])
        rows = [(peers[view.cid], view, mode) for view, mode in zip(views, modes, strict=True)]
        subjects = None
        if options.get("subscriptions"):
            subjects = {cid: list[str]() for cid in peers}
            for sub in sources.engine.views.subscriptions(list(peers)):
                subjects[sub.cid].append(sub.subject.decode(errors="replace"))
        return leafz.leafz(rows, server_id=sources.server_id, now_ns=sources.wall_ns(), subjects=subjects)

    def _gatewayz(self, request: Request) -> dict[str, Any]:
        sources = self._sources
        clusters = sources.clusters()
        page = standalone.gatewayz(server_id=sources.server_id, now_ns=sources.wall_ns())
        if clusters is None:
            return page
        # Lazy import: only needed with gateways.
        from services.router.monitoring.pages import gatewayz
        from services.router.monitoring.pages.connz import Clock

        clock = Clock(engine_ns=sources.engine.totals()["now_ns"], wall_ns=sources.wall_ns())
        names = gatewayz.AccountNames(
            all=tuple(sources.connect_handler.config.directory.accounts), by_number=sources.numbers.name
        )
        listener = {"name": clusters.name} | varz.gateway_listener(self._config)
        connections = gatewayz.gatewayz(request.options, clusters, sources.engine.views, names=names, clock=clock)
        return {"server_id": page["server_id"], "now": page["now"]} | listener | connections

    def _standalone(self, view: Callable[..., dict[str, Any]]) -> Callable[[Request], dict[str, Any]]:
        def handle(request: Request) -> dict[str, Any]:
            return view(server_id=self._sources.server_id, now_ns=self._sources.wall_ns())

        return handle


def _no_jetstream(request: Request) -> None:
    raise EndpointError("jetstream not enabled")


def _count_servers(peers: Sequence[Peer]) -> int:
    """Count the distinct servers among these routes."""
    return len({peer.info.server_id for peer in peers})
