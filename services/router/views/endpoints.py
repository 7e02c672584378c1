"""What a router answers to requests of the system account: the table of endpoints, over the parts that know."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from services.router.admission.directory import Listener
from services.router.views import healthz, nodez, process, standalone, varz
from services.router.views.account_endpoints import AccountEndpoints
from services.router.views.certificates import certificate_ends
from services.router.views.connection_endpoints import ConnectionEndpoints
from services.router.views.sources import Sources
from services.router.views.why_endpoints import WhyEndpoints
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.node import Options
from services.shared.engine.views import SubscriptionView
from services.shared.identity.permissions import Permissions
from services.shared.member.server_info import server_info
from services.shared.member.system_services import Asker, Endpoint, EndpointError, Request, SystemServices
from services.shared.runtime.role_plan import RolePlan
from services.shared.runtime.usage import ProcessUsage, core_count, usable_cores

if TYPE_CHECKING:
    from services.shared.member.gateways.remote_clusters import RemoteClusters
    from services.shared.member.routes.peer import Peer

HTTP_REQUESTS: Final = "http_requests"
"""An option that only the monitor of this node may use: its counters, to be shown with the rest."""


class RouterEndpoints:
    """Answers requests from what its sources know. `next_message` numbers what the server says of itself."""

    def __init__(self, plan: RolePlan, sources: Sources, *, next_message: Callable[[], int]) -> None:
        self._plan = plan
        self._sources = sources
        self._next_message = next_message
        self._usage = ProcessUsage()
        self._http_requests: dict[str, int] = {}
        about_accounts = AccountEndpoints(
            sources, standing=lambda: self._standing, server=lambda: self._services.block()
        )
        table: Mapping[str, Endpoint] = {
            "IDZ": Endpoint(self._idz, wrapper=""),
            "STATSZ": Endpoint(self._statsz, wrapper="statsz"),
            "VARZ": Endpoint(self._varz, kind="VarzEventOptions"),
            "SERVERZ": Endpoint(self._serverz),
            "NODEZ": Endpoint(self._nodez),
            "HEALTHZ": Endpoint(self._healthz, kind="HealthzEventOptions", members=healthz.MEMBERS),
            "ROUTEZ": Endpoint(
                self._routez,
                kind="RoutezEventOptions",
                members={"subscriptions": "bool", "subscriptions_detail": "bool"},
            ),
            "GATEWAYZ": Endpoint(self._gatewayz, kind="GatewayzEventOptions", members=standalone.GATEWAYZ_MEMBERS),
            "LEAFZ": Endpoint(self._leafz, kind="LeafzEventOptions", members=standalone.LEAFZ_MEMBERS),
            "JSZ": Endpoint(self._alone(standalone.jsz), kind="JszEventOptions", members=standalone.JSZ_MEMBERS),
            "ACCOUNT.JSZ": Endpoint(_no_jetstream, kind="JszEventOptions", members=standalone.JSZ_MEMBERS),
            "RELOAD": Endpoint(self._reload),
            **self._process_table(),
            "ACCOUNT.LEAFZ": Endpoint(self._account_leafz, kind="LeafzEventOptions", members=standalone.LEAFZ_MEMBERS),
            **about_accounts.table(),
            **ConnectionEndpoints(sources).table(),
            **WhyEndpoints(sources).table(),
        }
        self._table = {name: self._counting(endpoint) for name, endpoint in table.items()}

    def _counting(self, endpoint: Endpoint) -> Endpoint:
        """The endpoint, which takes over the counters of the monitor, whatever that asks for."""

        def answer(request: Request) -> Any:
            if request.asker.is_trusted:
                self._http_requests |= request.options.get(HTTP_REQUESTS, {})
            return endpoint.answer(request)

        return replace(endpoint, answer=answer, members={**endpoint.members, HTTP_REQUESTS: "map"})

    def follow(self, options: Options, loaded_ns: int) -> None:
        """These options are in force since `loaded_ns`, wall time. To be called once before anything else."""
        plan = self._plan
        directory = self._sources.desk.rules.directory
        info = server_info(options, plan.identity)
        self._services = SystemServices(info, wall_ns=self._sources.wall_ns, next_message=self._next_message)
        self._expiries = list(dict.fromkeys(nodez.file_expiries(options)))
        self._standing = varz.Standing(
            identity=plan.identity,
            options=options,
            ports=plan.ports,
            git_commit=plan.git_commit,
            system_account=directory.system_account or "",
            auth_required=directory.auth_required,
            started_ns=plan.started_ns,
            loaded_ns=loaded_ns,
            certificate_ends=certificate_ends(options),
        )

    def answer(self, name: str, body: bytes, *, asker: Asker) -> bytes | None:
        """The answer of an endpoint, or None when there is none to give."""
        self._follow_cluster()
        return self._services.answer(self._table[name], body, asker)

    def _follow_cluster(self) -> None:
        """The name of a cluster may change while it forms."""
        name, services = self._advertised().cluster, self._services
        if name != services.info.cluster:
            services.info = replace(services.info, cluster=name)

    def _advertised(self) -> varz.Advertised:
        templates = self._sources.desk.rules.templates
        client, websocket = templates[Listener.CLIENT], templates.get(Listener.WEBSOCKET)
        return varz.Advertised(
            cluster=client.cluster,
            urls=client.connect_urls,
            ws_urls=() if websocket is None else websocket.connect_urls,
        )

    def outcome(self, error: str) -> bytes:
        """The answer to a request for a reload; `error` is empty when it was done."""
        return self._services.outcome(error)

    def _process_table(self) -> Mapping[str, Endpoint]:
        def expvarz(request: Request) -> dict[str, Any]:
            engine = self._sources.engine
            return process.expvarz(
                memory_bytes=self._usage.memory_bytes(), argv=self._plan.argv, totals=engine.totals(),
                waiting_events=engine.waiting_events(), dropped_events=engine.dropped_events(),
            )  # fmt: skip

        return {
            "PROFILEZ": Endpoint(
                self._profilez,
                kind="ProfilezEventOptions",
                members=process.PROFILEZ_MEMBERS,
            ),
            "EXPVARZ": Endpoint(expvarz, kind="ExpvarzEventOptions"),
            "IPQUEUESZ": Endpoint(
                lambda request: process.ipqueuesz(), kind="IpqueueszEventOptions", members=process.IPQUEUESZ_MEMBERS
            ),
            "RAFTZ": Endpoint(lambda request: process.raftz(), kind="RaftzEventOptions", members=process.RAFTZ_MEMBERS),
        }

    def _profilez(self, request: Request) -> dict[str, Any] | None:
        """Why there is no profile; or nothing yet, since the answer comes when it is taken."""
        options, asker = request.options, request.asker
        if reason := process.why_no_profile(options, is_trusted=asker.is_trusted):
            return {"profile": None, "error": reason}
        self._sources.profile(asker, options)
        return None

    def told(self, data: dict[str, Any]) -> bytes:
        """An answer that took its time."""
        return self._services.told(data)

    def _reload(self, request: Request) -> None:
        """Asks the supervisor; the answer comes when it has answered."""
        self._sources.reload(request.asker)

    def _idz(self, request: Request) -> dict[str, Any]:
        info = self._services.info
        return {"name": info.name, "host": info.host, "id": info.id}

    def _healthz(self, request: Request) -> dict[str, Any]:
        options = self._standing.options
        ports = {
            "websocket": options.websocket and options.websocket.port,
            "server": options.port,
            "leafnode": options.leafnodes and options.leafnodes.port,
        }
        closed = [name for name, port in ports.items() if port] if self._sources.is_leaving() else []
        return healthz.healthz(request.options, closed=closed)

    def _serverz(self, request: Request) -> dict[str, Any]:
        others = nodez.visible_servers(self._sources, self._standing.options, cluster=self._services.info.cluster)
        return {"servers": [{"id": server_id, "name": name} for server_id, name in others.items()]}

    def _nodez(self, request: Request) -> object:
        report = nodez.nodez(self._sources, self._standing.options, self._expiries, supervisor_pid=self._plan.node_pid)
        return msgspec.to_builtins(report)

    def _machine(self) -> varz.Machine:
        return varz.Machine(
            memory_bytes=self._usage.memory_bytes(),
            cpu_percent=self._usage.cpu_percent(),
            cores=core_count(),
            usable_cores=usable_cores(),
        )

    def _varz(self, request: Request) -> dict[str, Any]:
        peers = self._sources.peers()
        return varz.varz(
            self._standing, self._machine(), now_ns=self._sources.wall_ns(), totals=self._sources.totals(),
            http_requests=self._http_requests, routes=len(peers), remotes=_servers(peers),
            leafs=len(self._sources.leafs()), clusters=self._sources.clusters(),
            advertised=self._advertised(), streams=self._sources.streams(),
        )  # fmt: skip

    def _statsz(self, request: Request) -> dict[str, Any]:
        leafs = {peer.account for peer in self._sources.leafs()}
        active = sum(view.connections > 0 or name in leafs for name, view in self._sources.accounts())
        peers, clusters = self._sources.peers(), self._sources.clusters()
        return varz.statsz(
            self._standing, self._machine(), totals=self._sources.totals(), active_accounts=active,
            routes=self._route_statistics(peers) if peers else (),
            others=len(self._sources.others()),
            gateways=self._gateway_statistics(clusters) if clusters is not None else (),
            streams=self._sources.streams(),
        )  # fmt: skip

    @property
    def _cluster(self) -> ClusterOptions:
        return self._standing.options.cluster or ClusterOptions()

    def _route_statistics(self, peers: Sequence[Peer]) -> list[dict[str, Any]]:
        # Only routers with routes need it.
        from services.router.views import routez

        return routez.statistics(
            routez.joined(peers, self._sources.engine.views, compression=self._cluster.compression.mode)
        )

    def _gateway_statistics(self, clusters: RemoteClusters) -> list[dict[str, Any]]:
        # Only routers with gateways need it.
        from services.router.views.gatewayz import gateway_traffic

        return gateway_traffic(clusters, self._sources.engine.views.gateways())

    def _routez(self, request: Request) -> dict[str, Any]:
        sources = self._sources
        peers = sources.peers()
        name = self._services.info.name
        if not peers:
            return standalone.routez(server_id=sources.server_id, server_name=name, now_ns=sources.wall_ns())
        # Only routers with routes need it.
        from services.router.views import routez
        from services.router.views.connz import Clock

        clock = Clock(engine_ns=sources.engine.totals()["now_ns"], wall_ns=sources.wall_ns())
        options, subs = request.options, dict[int, list[SubscriptionView]]()
        if options.get("subscriptions") or options.get("subscriptions_detail"):
            for sub in sources.engine.views.subscriptions([peer.cid for peer in peers]):
                subs.setdefault(sub.cid, []).append(sub)
        interest = routez.Interest(
            subs=subs, in_detail=bool(options.get("subscriptions_detail")), account_name=sources.numbers.name
        )
        cluster = self._cluster
        rows = routez.joined(peers, sources.engine.views, compression=cluster.compression.mode)
        return routez.routez(
            rows, clock, server_id=sources.server_id, server_name=name,
            permissions=cluster.permissions or Permissions(), interest=interest,
        )  # fmt: skip

    def _account_leafz(self, request: Request) -> dict[str, Any]:
        return self._leafz(Request(options={**request.options, "account": request.asker.account}))

    def _leafz(self, request: Request) -> dict[str, Any]:
        sources, options = self._sources, request.options
        name = options.get("account", "")
        peers = {peer.cid: peer for peer in sources.leafs() if not name or peer.account == name}
        if not peers:
            return standalone.leafz(server_id=sources.server_id, now_ns=sources.wall_ns())
        # Only routers with leaf node connections need it.
        from services.router.views import leafz

        views = [view for view in sources.engine.views.leafs() if view.cid in peers]
        modes = sources.engine.views.compressions([view.cid for view in views])
        rows = [(peers[view.cid], view, mode) for view, mode in zip(views, modes, strict=True)]
        subjects = None
        if options.get("subscriptions"):
            subjects = {cid: list[str]() for cid in peers}
            for found in sources.engine.views.subscriptions(list(peers)):
                subjects[found.cid].append(found.subject.decode(errors="replace"))
        return leafz.leafz(rows, server_id=sources.server_id, now_ns=sources.wall_ns(), subjects=subjects)

    def _gatewayz(self, request: Request) -> dict[str, Any]:
        sources = self._sources
        clusters = sources.clusters()
        page = standalone.gatewayz(server_id=sources.server_id, now_ns=sources.wall_ns())
        if clusters is None:
            return page
        # Only routers with gateways need it.
        from services.router.views import gatewayz
        from services.router.views.connz import Clock

        clock = Clock(engine_ns=sources.engine.totals()["now_ns"], wall_ns=sources.wall_ns())
        names = gatewayz.Names(all=tuple(sources.desk.rules.directory.accounts), of=sources.numbers.name)
        listener = {"name": clusters.name} | varz.gateway_listener(self._standing)
        found = gatewayz.gatewayz(request.options, clusters, sources.engine.views, names=names, clock=clock)
        return {"server_id": page["server_id"], "now": page["now"]} | listener | found

    def _alone(self, view: Callable[..., dict[str, Any]]) -> Callable[[Request], dict[str, Any]]:
        def answer(request: Request) -> dict[str, Any]:
            return view(server_id=self._sources.server_id, now_ns=self._sources.wall_ns())

        return answer


def _no_jetstream(request: Request) -> None:
    raise EndpointError("jetstream not enabled")


def _servers(peers: Sequence[Peer]) -> int:
    """How many servers are behind these connections."""
    return len({peer.info.server_id for peer in peers})
