"""Build the GATEWAYZ response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from natsfleet.router.monitoring.pages.accstatz import Volume
from natsfleet.router.monitoring.pages.connz import Clock, ConnectionInfo
from natsfleet.router.monitoring.pages.subsz import SubscriptionDetail, render_subscriptions
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.views import ConnectionView, InterestMode, SubscriptionView
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.times import format_go_duration, format_uptime, rfc3339

if TYPE_CHECKING:
    from natsfleet.shared.cluster.gateways.remote_clusters import Connection, RemoteClusters
INTEREST_ONLY_THRESHOLD: Final = 1000
"""Number of no-interest subjects after which an account switches to interest-only mode."""

_MODE_NAMES: Final[Mapping[InterestMode, str]] = {
    "optimistic": "Optimistic",
    "transitioning": "Transitioning",
    "interest_only": "Interest-Only",
}


class AccountNames(Struct, frozen=True, kw_only=True):
    """All account names, and a lookup by account number."""

    all: tuple[str, ...]
    by_number: Callable[[int], str]


class GatewayzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "GatewayzEventOptions"

    name: str = ""
    accounts: bool = False
    account_name: str = ""
    subscriptions: bool = False
    subscriptions_detail: bool = False


class GatewayAccount(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: str
    interest_mode: str
    interest_only_threshold: int
    no_interest_count: int = 0
    num_subs: int = 0
    num_queue_subs: int = 0
    subscriptions_list: list[str] = []
    subscriptions_list_detail: list[SubscriptionDetail] = []


class GatewayInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    configured: bool
    connection: ConnectionInfo
    accounts: list[GatewayAccount] = []


class Gatewayz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """As in nats-server, `outbound_gateways` is None if the requested gateway is not connected."""

    server_id: str
    now: str
    name: str = ""
    host: str = ""
    port: int = 0
    outbound_gateways: dict[str, GatewayInfo] | None
    inbound_gateways: dict[str, list[GatewayInfo]]


class GatewayStat(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A gateway in STATSZ."""

    gwid: int
    name: str
    sent: Volume
    received: Volume
    inbound_connections: int


def add_connections(
    page: Gatewayz,
    options: GatewayzOptions,
    clusters: RemoteClusters,
    engine: ForwardingEngine,
    *,
    names: AccountNames,
    clock: Clock,
) -> Gatewayz:
    """Return the page with the gateway connections by cluster, and with their accounts if requested."""
    views = {view.cid: view for view in engine.gateways()}
    renderer = _Renderer(options, engine, names=names, clock=clock)
    outbound: dict[str, GatewayInfo] = {}
    for name in clusters.names:
        connection = clusters.outbound(name)
        if options.name in ("", name) and connection is not None and connection.cid in views:
            outbound[name] = renderer.connection(
                connection, views[connection.cid], configured=clusters.is_configured(name)
            )
    inbound: dict[str, list[GatewayInfo]] = {}
    for connection in clusters.inbound:
        if options.name in ("", connection.name) and connection.cid in views:
            info = renderer.connection(connection, views[connection.cid], configured=False)
            inbound.setdefault(connection.name, []).append(info)
    return replace(page, outbound_gateways=outbound if outbound or not options.name else None, inbound_gateways=inbound)


class _Renderer:
    """Renders gateway connections according to the request options."""

    def __init__(
        self, options: GatewayzOptions, engine: ForwardingEngine, *, names: AccountNames, clock: Clock
    ) -> None:
        self._options = options
        self._engine = engine
        self._names = names
        self._clock = clock

    def connection(self, connection: Connection, view: ConnectionView, *, configured: bool) -> GatewayInfo:
        """Render a connection and its requested accounts."""
        accounts, only = list[GatewayAccount](), self._options.account_name
        if self._options.accounts or only:
            accounts = self._outbound(connection.cid) if connection.outbound else self._inbound()
        selected = [account for account in accounts if only in ("", account.name)]
        return GatewayInfo(
            configured=configured, connection=_connection(connection, view, self._clock), accounts=selected
        )

    def _inbound(self) -> list[GatewayAccount]:
        """Render the accounts of an inbound gateway, which are always in interest-only mode."""
        return [_account(name, "interest_only") for name in self._names.all]

    def _outbound(self, cid: int) -> list[GatewayAccount]:
        subscriptions: dict[int, list[SubscriptionView]] = {}
        if self._options.subscriptions or self._options.subscriptions_detail:
            for sub in self._engine.subscriptions([cid]):
                subscriptions.setdefault(sub.account, []).append(sub)
        accounts = []
        for view in self._engine.gateway_accounts(cid):
            lists = render_subscriptions(
                subscriptions.get(view.account, ()), detailed=self._options.subscriptions_detail
            )
            account = replace(
                _account(self._names.by_number(view.account), view.mode),
                no_interest_count=view.no_interest,
                num_subs=view.subs + view.queue_subs,
                num_queue_subs=view.queue_subs,
                subscriptions_list=lists.subjects,
                subscriptions_list_detail=[replace(each, sid="") for each in lists.details],
            )
            accounts.append(account)
        return accounts


def _account(name: str, mode: InterestMode) -> GatewayAccount:
    return GatewayAccount(name=name, interest_mode=_MODE_NAMES[mode], interest_only_threshold=INTEREST_ONLY_THRESHOLD)


def _connection(connection: Connection, view: ConnectionView, clock: Clock) -> ConnectionInfo:
    start, last = clock.to_wall(view.opened_ns), clock.to_wall(view.last_in_ns)
    return ConnectionInfo(
        cid=connection.cid,
        kind="Gateway",
        ip=connection.ip,
        port=connection.port,
        start=rfc3339(start),
        last_activity=rfc3339(last),
        rtt=format_go_duration(view.rtt_ns) if view.rtt_ns else "",
        uptime=format_uptime(clock.wall_ns - start),
        idle=format_uptime(clock.wall_ns - last),
        pending_bytes=view.pending_bytes,
        **asdict(view.traffic),
        subscriptions=view.subscriptions,
        name=connection.info.server_id,
    )


def gateway_traffic(clusters: RemoteClusters, views: Iterable[ConnectionView]) -> list[GatewayStat]:
    """Render the gateway statistics for STATSZ."""
    by_cid = {view.cid: view for view in views}
    result = []
    for name in clusters.names:
        connection = clusters.outbound(name)
        view = None if connection is None else by_cid.get(connection.cid)
        if view is not None:
            inbound = [by_cid[c.cid] for c in clusters.inbound if c.name == name and c.cid in by_cid]
            sent = Volume(view.traffic.out_msgs, view.traffic.out_bytes)
            received = Volume(
                sum(each.traffic.in_msgs for each in inbound), sum(each.traffic.in_bytes for each in inbound)
            )
            result.append(
                GatewayStat(gwid=view.cid, name=name, sent=sent, received=received, inbound_connections=len(inbound))
            )
    return result
