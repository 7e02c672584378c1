"""The connections of a router to other clusters (reference: operations 6.6). Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from msgspec import Struct

from services.router.views.connz import Clock
from services.router.views.subscriptions import in_order, subscription_detail
from services.shared.engine.views import ConnectionView, GatewayAccountView, SubscriptionView
from services.shared.member.gateways.remote_clusters import Connection, RemoteClusters
from services.shared.wire.times import duration_text, rfc3339, uptime_text

DECLINED_MAX: Final = 1000
"""So many subjects of an account may be declined before all interest in it is told."""

_INTEREST_ONLY: Final = "Interest-Only"


class Gateways(Protocol):
    """The questions about gateways that an engine answers."""

    def gateways(self) -> list[ConnectionView]:
        """Views of all connections to other clusters."""

    def gateway_accounts(self, cid: int) -> list[GatewayAccountView]:
        """How the server behind an outbound connection sees our accounts."""

    def subscriptions(self, cids: Sequence[int]) -> list[SubscriptionView]:
        """What is wanted over some connections."""


class Names(Struct, frozen=True, kw_only=True):
    """What accounts are called: all of them, and one by its number."""

    all: tuple[str, ...]
    of: Callable[[int], str]


def gatewayz(
    options: Mapping[str, Any], clusters: RemoteClusters, engine: Gateways, *, names: Names, clock: Clock
) -> dict[str, Any]:
    """The connections by cluster, with accounts where they are asked for."""
    views = {view.cid: view for view in engine.gateways()}
    page = _Page(options, engine, names=names, clock=clock)
    wanted = options.get("name", "")
    outbound: dict[str, Any] = {}
    for name in clusters.names:
        if wanted in ("", name):
            connection = clusters.outbound(name)
            if connection is not None and connection.cid in views:
                configured = {"configured": clusters.is_configured(name)}
                outbound[name] = configured | page.connection(connection, views[connection.cid])
    inbound: dict[str, list[Any]] = {}
    for connection in clusters.inbound:
        if wanted in ("", connection.name) and connection.cid in views:
            shown = {"configured": False} | page.connection(connection, views[connection.cid])
            inbound.setdefault(connection.name, []).append(shown)
    # nats-server has a null where the one that was asked for is not connected.
    return {"outbound_gateways": outbound if outbound or not wanted else None, "inbound_gateways": inbound}


class _Page:
    """What the options of a request ask for."""

    def __init__(self, options: Mapping[str, Any], engine: Gateways, *, names: Names, clock: Clock) -> None:
        self._options = options
        self._engine = engine
        self._names = names
        self._clock = clock

    def connection(self, connection: Connection, view: ConnectionView) -> dict[str, Any]:
        """A connection, and the accounts that are asked for."""
        shown: dict[str, Any] = {"connection": _connection(connection, view, self._clock)}
        if self._options.get("accounts") or self._options.get("account_name"):
            accounts = self._outbound(connection.cid) if connection.outbound else self._inbound()
            if wanted := [account for account in accounts if self._is_wanted(account["name"])]:
                shown["accounts"] = wanted
        return shown

    def _is_wanted(self, name: str) -> bool:
        only = self._options.get("account_name", "")
        return only in ("", name)

    def _inbound(self) -> list[dict[str, Any]]:
        """Servers that connect to us are told everything from the start."""
        return [_account(name, _INTEREST_ONLY) for name in self._names.all]

    def _outbound(self, cid: int) -> list[dict[str, Any]]:
        subscriptions: dict[int, list[SubscriptionView]] = {}
        if self._options.get("subscriptions") or self._options.get("subscriptions_detail"):
            for sub in self._engine.subscriptions([cid]):
                subscriptions.setdefault(sub.account, []).append(sub)
        accounts = []
        for view in self._engine.gateway_accounts(cid):
            shown = _account(self._names.of(view.number), view.interest_mode)
            figures = (
                ("no_interest_count", view.declined),
                ("num_subs", view.subscriptions + view.queue_subscriptions),
                ("num_queue_subs", view.queue_subscriptions),
            )
            shown |= {name: value for name, value in figures if value}
            shown |= self._listed(subscriptions.get(view.number, ()))
            accounts.append(shown)
        return accounts

    def _listed(self, subscriptions: Iterable[SubscriptionView]) -> dict[str, Any]:
        ordered = in_order(subscriptions)
        if not ordered:
            return {}
        if self._options.get("subscriptions_detail"):
            return {"subscriptions_list_detail": [subscription_detail(sub) | {"sid": ""} for sub in ordered]}
        return {"subscriptions_list": [sub.subject.decode(errors="replace") for sub in ordered]}


def _account(name: str, mode: str) -> dict[str, Any]:
    return {"name": name, "interest_mode": mode, "interest_only_threshold": DECLINED_MAX}


def _connection(connection: Connection, view: ConnectionView, clock: Clock) -> dict[str, Any]:
    start, last = clock.wall_of(view.opened_ns), clock.wall_of(view.last_in_ns)
    row: dict[str, Any] = {
        "cid": connection.cid,
        "kind": "Gateway",
        "ip": connection.ip,
        "port": connection.port,
        "start": rfc3339(start),
        "last_activity": rfc3339(last),
    }
    if view.rtt_ns:
        row["rtt"] = duration_text(view.rtt_ns)
    return row | {
        "uptime": uptime_text(clock.wall_ns - start),
        "idle": uptime_text(clock.wall_ns - last),
        "pending_bytes": view.pending_bytes,
        "in_msgs": view.traffic.in_msgs,
        "out_msgs": view.traffic.out_msgs,
        "in_bytes": view.traffic.in_bytes,
        "out_bytes": view.traffic.out_bytes,
        "subscriptions": view.subscriptions,
        "name": connection.info.server_id,
    }


def gateway_traffic(clusters: RemoteClusters, views: Iterable[ConnectionView]) -> list[dict[str, Any]]:
    """The short form of statsz (reference: security 8.3)."""
    by_cid = {view.cid: view for view in views}
    shown = []
    for name in clusters.names:
        connection = clusters.outbound(name)
        view = None if connection is None else by_cid.get(connection.cid)
        if view is not None:
            inbound = [by_cid[c.cid] for c in clusters.inbound if c.name == name and c.cid in by_cid]
            shown.append(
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
    return shown
