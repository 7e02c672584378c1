"""Build the ROUTEZ response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeAlias

from msgspec import Struct

from services.router.monitoring.pages.connz import Clock
from services.router.monitoring.pages.subscriptions import subscription_detail
from services.shared.cluster.compression import reported_mode
from services.shared.cluster.routes.local_server import permission_to_json
from services.shared.cluster.routes.peer import Peer
from services.shared.engine.views import ConnectionView, SubscriptionView
from services.shared.identity.permissions import Permissions
from services.shared.wire.times import format_go_duration, format_uptime, rfc3339


class RouteViews(Protocol):
    """The engine queries that ROUTEZ needs."""

    def routes(self) -> list[ConnectionView]:
        """Return all route connections."""

    def compressions(self, cids: Sequence[int]) -> list[str | None]:
        """Return each connection's compression mode, or None if it is uncompressed."""


Row: TypeAlias = tuple[Peer, ConnectionView, str]
"""A route's peer, connection view and compression mode."""


class Interest(Struct, frozen=True, kw_only=True):
    """The remote subscriptions to include in the response, by connection ID."""

    subs: Mapping[int, Sequence[SubscriptionView]]
    detailed: bool
    account_name: Callable[[int], str]


def routez(
    rows: Iterable[Row], clock: Clock, *, server_id: str, server_name: str, permissions: Permissions, interest: Interest
) -> dict[str, Any]:
    """Render the connected routes. `permissions` are the local cluster permissions."""
    routes = [_route(row, clock, interest) for row in rows]
    return {
        "server_id": server_id,
        "server_name": server_name,
        "now": rfc3339(clock.wall_ns),
        **_permission_fields(permission_to_json(permissions.publish), permission_to_json(permissions.subscribe)),
        "num_routes": len(routes),
        "routes": routes,
    }


def statistics(rows: Iterable[Row]) -> list[dict[str, Any]]:
    """Render the route statistics for STATSZ."""
    return [
        {
            "rid": peer.cid,
            "name": peer.info.server_name or peer.info.server_id,
            "sent": {"msgs": view.traffic.out_msgs, "bytes": view.traffic.out_bytes},
            "received": {"msgs": view.traffic.in_msgs, "bytes": view.traffic.in_bytes},
            "pending": view.pending_bytes,
        }
        for peer, view, _ in rows
    ]


def _permission_fields(imported: object, exported: object) -> dict[str, Any]:
    """Return the `import` and `export` fields, omitting unrestricted ones."""
    return {name: value for name, value in (("import", imported), ("export", exported)) if value}


def build_rows(peers: Sequence[Peer], engine: RouteViews, *, compression: str) -> list[Row]:
    """Pair each peer with its connection view. `compression` is the locally configured mode."""
    by_cid = {view.cid: view for view in engine.routes()}
    present = [peer for peer in peers if peer.cid in by_cid]
    modes = engine.compressions([peer.cid for peer in present])
    return [
        (peer, by_cid[peer.cid], mode or reported_mode("", local=compression, remote=peer.info.compression))
        for peer, mode in zip(present, modes, strict=True)
    ]


def _route(row: Row, clock: Clock, interest: Interest) -> dict[str, Any]:
    peer, view, compression = row
    start, last = clock.to_wall(view.opened_ns), clock.to_wall(view.last_in_ns)
    result: dict[str, Any] = {
        "rid": peer.cid,
        "remote_id": peer.info.server_id,
        "remote_name": peer.info.server_name or peer.info.server_id,
        "did_solicit": peer.solicited,
        "is_configured": peer.explicit,
        "ip": peer.ip,
        "port": peer.port,
        "start": rfc3339(start),
        "last_activity": rfc3339(last),
    }
    if view.rtt_ns:
        result["rtt"] = format_go_duration(view.rtt_ns)
    result |= {
        "uptime": format_uptime(clock.wall_ns - start),
        "idle": format_uptime(clock.wall_ns - last),
        **_permission_fields(peer.info.fields.get("import"), peer.info.fields.get("export")),
        "pending_size": view.pending_bytes,
        "in_msgs": view.traffic.in_msgs,
        "out_msgs": view.traffic.out_msgs,
        "in_bytes": view.traffic.in_bytes,
        "out_bytes": view.traffic.out_bytes,
        "subscriptions": view.subscriptions,
        **_subscription_fields(interest.subs.get(peer.cid, ()), interest),
    }
    if peer.key.account:
        result["account"] = peer.key.account
    return result | {"compression": compression}


def _subscription_fields(subs: Sequence[SubscriptionView], interest: Interest) -> dict[str, Any]:
    if not subs:
        return {}
    if not interest.detailed:
        return {"subscriptions_list": [sub.subject.decode(errors="replace") for sub in subs]}
    return {"subscriptions_list_detail": [_detail(sub, interest.account_name(sub.account)) for sub in subs]}


def _detail(sub: SubscriptionView, account: str) -> dict[str, Any]:
    """Render a route subscription. It has no SID, so one is built from its account, subject and queue."""
    tokens = [b"R", account.encode(), sub.subject, *([sub.queue] if sub.queue else [])]
    return subscription_detail(sub._replace(sid=b" ".join(tokens)))
