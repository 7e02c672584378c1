"""Build the ROUTEZ response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeAlias

from msgspec import Struct, field
from msgspec.structs import asdict, replace

from natsfleet.router.monitoring.pages.accstatz import Volume
from natsfleet.router.monitoring.pages.connz import Clock
from natsfleet.router.monitoring.pages.subsz import SubscriptionDetail, subscription_detail
from natsfleet.shared.cluster.compression import reported_mode
from natsfleet.shared.cluster.routes.local_server import permission_to_json
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.views import ConnectionView, SubscriptionView
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.times import format_go_duration, format_uptime, rfc3339

Row: TypeAlias = tuple[Peer, ConnectionView, str]
"""A route's peer, connection view and compression mode."""


class Interest(Struct, frozen=True, kw_only=True):
    """The remote subscriptions to include in the response, by connection ID."""

    subs: Mapping[int, Sequence[SubscriptionView]]
    detailed: bool
    account_name: Callable[[int], str]


class RoutezOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "RoutezEventOptions"

    subscriptions: bool = False
    subscriptions_detail: bool = False


class RouteInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    rid: int
    remote_id: str
    remote_name: str
    did_solicit: bool
    is_configured: bool
    ip: str
    port: int
    start: str
    last_activity: str
    rtt: str = ""
    uptime: str
    idle: str
    imported: object = field(default=None, name="import")
    export: object = None
    pending_size: int
    in_msgs: int
    out_msgs: int
    in_bytes: int
    out_bytes: int
    subscriptions: int
    subscriptions_list: list[str] = []
    subscriptions_list_detail: list[SubscriptionDetail] = []
    account: str = ""
    compression: str


class Routez(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    server_name: str
    now: str
    imported: object = field(default=None, name="import")
    export: object = None
    num_routes: int
    routes: list[RouteInfo]


class RouteStat(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A route in STATSZ."""

    rid: int
    name: str
    sent: Volume
    received: Volume
    pending: int


def routez(
    rows: Iterable[Row], clock: Clock, *, server_id: str, server_name: str, permissions: Permissions, interest: Interest
) -> Routez:
    """Render the connected routes. `permissions` are the local cluster permissions."""
    routes = [_route(row, clock, interest) for row in rows]
    return Routez(
        server_id=server_id,
        server_name=server_name,
        now=rfc3339(clock.wall_ns),
        imported=permission_to_json(permissions.publish) or None,
        export=permission_to_json(permissions.subscribe) or None,
        num_routes=len(routes),
        routes=routes,
    )


def statistics(rows: Iterable[Row]) -> list[RouteStat]:
    """Render the route statistics for STATSZ."""
    return [
        RouteStat(
            rid=peer.cid,
            name=peer.info.server_name or peer.info.server_id,
            sent=Volume(view.traffic.out_msgs, view.traffic.out_bytes),
            received=Volume(view.traffic.in_msgs, view.traffic.in_bytes),
            pending=view.pending_bytes,
        )
        for peer, view, _ in rows
    ]


def build_rows(peers: Sequence[Peer], engine: ForwardingEngine, *, compression: str) -> list[Row]:
    """Pair each peer with its connection view. `compression` is the locally configured mode."""
    by_cid = {view.cid: view for view in engine.routes()}
    present = [peer for peer in peers if peer.cid in by_cid]
    modes = engine.compressions([peer.cid for peer in present])
    return [
        (peer, by_cid[peer.cid], mode or reported_mode("", local=compression, remote=peer.info.compression))
        for peer, mode in zip(present, modes, strict=True)
    ]


def _route(row: Row, clock: Clock, interest: Interest) -> RouteInfo:
    peer, view, compression = row
    start, last, subs = clock.to_wall(view.opened_ns), clock.to_wall(view.last_in_ns), interest.subs.get(peer.cid, ())
    return RouteInfo(
        rid=peer.cid,
        remote_id=peer.info.server_id,
        remote_name=peer.info.server_name or peer.info.server_id,
        did_solicit=peer.solicited,
        is_configured=peer.explicit,
        ip=peer.ip,
        port=peer.port,
        start=rfc3339(start),
        last_activity=rfc3339(last),
        rtt=format_go_duration(view.rtt_ns) if view.rtt_ns else "",
        uptime=format_uptime(clock.wall_ns - start),
        idle=format_uptime(clock.wall_ns - last),
        imported=peer.info.fields.get("import") or None,
        export=peer.info.fields.get("export") or None,
        pending_size=view.pending_bytes,
        **asdict(view.traffic),
        subscriptions=view.subscriptions,
        subscriptions_list=[sub.subject.decode(errors="replace") for sub in subs if not interest.detailed],
        subscriptions_list_detail=[
            _detail(sub, interest.account_name(sub.account)) for sub in subs if interest.detailed
        ],
        account=peer.key.account,
        compression=compression,
    )


def _detail(sub: SubscriptionView, account: str) -> SubscriptionDetail:
    """Render a route subscription. It has no SID, so one is built from its account, subject and queue."""
    tokens = [b"R", account.encode(), sub.subject, *([sub.queue] if sub.queue else [])]
    return subscription_detail(replace(sub, sid=b" ".join(tokens)))
