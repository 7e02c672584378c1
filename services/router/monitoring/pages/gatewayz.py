"""Build the GATEWAYZ response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from msgspec import Struct

from services.router.monitoring.pages.connz import Clock
from services.router.monitoring.pages.subscriptions import sort_by_sid, subscription_detail
from services.shared.cluster.gateways.remote_clusters import Connection, RemoteClusters
from services.shared.engine.views import ConnectionView, GatewayAccountView, SubscriptionView
from services.shared.wire.times import format_go_duration, format_uptime, rfc3339

INTEREST_ONLY_THRESHOLD: Final = 1000
"""Number of no-interest subjects after which an account switches to interest-only mode."""

_INTEREST_ONLY: Final = "Interest-Only"


class GatewayViews(Protocol):
    """The engine queries that GATEWAYZ needs."""

    def gateways(self) -> list[ConnectionView]:
        """Return all gateway connections."""

    def gateway_accounts(self, cid: int) -> list[GatewayAccountView]:
        """Return the per-account interest state of an outbound gateway."""

    def subscriptions(self, cids: Sequence[int]) -> list[SubscriptionView]:
        """Return the subscriptions registered on these connections."""


class AccountNames(Struct, frozen=True, kw_only=True):
    """All account names, and a lookup by account number."""

    all: tuple[str, ...]
    by_number: Callable[[int], str]


def gatewayz(
    options: Mapping[str, Any], clusters: RemoteClusters, engine: GatewayViews, *, names: AccountNames, clock: Clock
) -> dict[str, Any]:
    """Render gateway connections by cluster, with their accounts if requested."""
    views = {view.cid: view for view in engine.gateways()}
    renderer = _Renderer(options, engine, names=names, clock=clock)
    selected = options.get("name", "")
    outbound: dict[str, Any] = {}
    for name in clusters.names:
        if selected in ("", name):
            connection = clusters.outbound(name)
            if connection is not None and connection.cid in views:
                configured = {"configured": clusters.is_configured(name)}
                outbound[name] = configured | renderer.connection(connection, views[connection.cid])
    inbound: dict[str, list[Any]] = {}
    for connection in clusters.inbound:
        if selected in ("", connection.name) and connection.cid in views:
            result = {"configured": False} | renderer.connection(connection, views[connection.cid])
            inbound.setdefault(connection.name, []).append(result)
    # nats-server returns null if the requested gateway is not connected.
    return {"outbound_gateways": outbound if outbound or not selected else None, "inbound_gateways": inbound}


class _Renderer:
    """Renders gateway connections according to the request options."""

    def __init__(self, options: Mapping[str, Any], engine: GatewayViews, *, names: AccountNames, clock: Clock) -> None:
        self._options = options
        self._engine = engine
        self._names = names
        self._clock = clock

    def connection(self, connection: Connection, view: ConnectionView) -> dict[str, Any]:
        """Render a connection and its requested accounts."""
        result: dict[str, Any] = {"connection": _connection(connection, view, self._clock)}
        if self._options.get("accounts") or self._options.get("account_name"):
            accounts = self._outbound(connection.cid) if connection.outbound else self._inbound()
            if selected := [account for account in accounts if self._is_selected(account["name"])]:
                result["accounts"] = selected
        return result

    def _is_selected(self, name: str) -> bool:
        only = self._options.get("account_name", "")
        return only in ("", name)

    def _inbound(self) -> list[dict[str, Any]]:
        """Render the accounts of an inbound gateway, which are always in interest-only mode."""
        return [_account(name, _INTEREST_ONLY) for name in self._names.all]

    def _outbound(self, cid: int) -> list[dict[str, Any]]:
        subscriptions: dict[int, list[SubscriptionView]] = {}
        if self._options.get("subscriptions") or self._options.get("subscriptions_detail"):
            for sub in self._engine.subscriptions([cid]):
                subscriptions.setdefault(sub.account, []).append(sub)
        accounts = []
        for view in self._engine.gateway_accounts(cid):
            result = _account(self._names.by_number(view.number), view.interest_mode)
            counts = (
                ("no_interest_count", view.no_interest),
                ("num_subs", view.subscriptions + view.queue_subscriptions),
                ("num_queue_subs", view.queue_subscriptions),
            )
            result |= {name: value for name, value in counts if value}
            result |= self._render_subscriptions(subscriptions.get(view.number, ()))
            accounts.append(result)
        return accounts

    def _render_subscriptions(self, subscriptions: Iterable[SubscriptionView]) -> dict[str, Any]:
        ordered = sort_by_sid(subscriptions)
        if not ordered:
            return {}
        if self._options.get("subscriptions_detail"):
            return {"subscriptions_list_detail": [subscription_detail(sub) | {"sid": ""} for sub in ordered]}
        return {"subscriptions_list": [sub.subject.decode(errors="replace") for sub in ordered]}


def _account(name: str, mode: str) -> dict[str, Any]:
    return {"name": name, "interest_mode": mode, "interest_only_threshold": INTEREST_ONLY_THRESHOLD}


def _connection(connection: Connection, view: ConnectionView, clock: Clock) -> dict[str, Any]:
    start, last = clock.to_wall(view.opened_ns), clock.to_wall(view.last_in_ns)
    row: dict[str, Any] = {
        "cid": connection.cid,
        "kind": "Gateway",
        "ip": connection.ip,
        "port": connection.port,
        "start": rfc3339(start),
        "last_activity": rfc3339(last),
    }
    if view.rtt_ns:
        row["rtt"] = format_go_duration(view.rtt_ns)
    return row | {
        "uptime": format_uptime(clock.wall_ns - start),
        "idle": format_uptime(clock.wall_ns - last),
        "pending_bytes": view.pending_bytes,
        "in_msgs": view.traffic.in_msgs,
        "out_msgs": view.traffic.out_msgs,
        "in_bytes": view.traffic.in_bytes,
        "out_bytes": view.traffic.out_bytes,
        "subscriptions": view.subscriptions,
        "name": connection.info.server_id,
    }


def gateway_traffic(clusters: RemoteClusters, views: Iterable[ConnectionView]) -> list[dict[str, Any]]:
    """Render the gateway statistics for STATSZ."""
    by_cid = {view.cid: view for view in views}
    result = []
    for name in clusters.names:
        connection = clusters.outbound(name)
        view = None if connection is None else by_cid.get(connection.cid)
        if view is not None:
            inbound = [by_cid[c.cid] for c in clusters.inbound if c.name == name and c.cid in by_cid]
            result.append(
                {
                    "gwid": view.cid,
                    "name": name,
                    "sent": {"msgs": view.traffic.out_msgs, "bytes": view.traffic.out_bytes},
                    "received": {
                        "msgs": sum(other.traffic.in_msgs for other in inbound),
                        "bytes": sum(other.traffic.in_bytes for other in inbound),
                    },
                    "inbound_connections": len(inbound),
                }
            )
    return result
