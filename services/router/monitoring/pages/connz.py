"""Build the CONNZ response.

`select` filters, sorts and paginates; `connz` renders the page. Details are therefore fetched only for the rows
returned.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.router.auth.directory import ConnectionType
from services.router.connections.closed_ring import ClosedConnection
from services.router.connections.metadata import ConnectionMetadata, decode_metadata
from services.router.monitoring.pages.subscriptions import render_subscriptions
from services.shared.engine.views import ConnectionView
from services.shared.system.requests import EndpointError
from services.shared.wire.times import format_go_duration, format_uptime, rfc3339

LIMIT_DEFAULT: Final = 1024
OPEN, CLOSED, ALL = 0, 1, 2

OPTION_TYPES: Final = {
    "sort": "string:server.SortOpt",
    "auth": "bool",
    "subscriptions": "bool",
    "subscriptions_detail": "bool",
    "offset": "int",
    "limit": "int",
    "cid": "uint64",
    "mqtt_client": "string",
    "state": "int:server.ConnState",
    "user": "string",
    "acc": "string",
    "filter_subject": "string",
}
"""Request options and their Go types."""

_TYPES: Final = {
    ConnectionType.STANDARD: "nats",
    ConnectionType.WEBSOCKET: "websocket",
    ConnectionType.MQTT: "mqtt",
    ConnectionType.MQTT_WS: "mqtt",
}
_GLOBAL_ACCOUNT: Final = "$G"


class Row:
    """A candidate connection for the response."""

    __slots__ = ("_load_metadata", "_metadata", "closed", "view")

    def __init__(self, view: ConnectionView, load_metadata: Callable[[ConnectionView], ConnectionMetadata]) -> None:
        self.view = view
        self.closed: ClosedConnection | None = None
        self._load_metadata = load_metadata
        self._metadata: ConnectionMetadata | None = None

    @property
    def metadata(self) -> ConnectionMetadata:
        """The connection's metadata, decoded on first access."""
        if self._metadata is None:
            self._metadata = self._load_metadata(self.view)
        return self._metadata


def closed_row(closed: ClosedConnection) -> Row:
    """Build the row for a closed connection."""
    row = Row(closed.view, lambda view: decode_metadata(view.metadata))
    row.closed = closed
    return row


class Clock(Struct, frozen=True, kw_only=True):
    """Simultaneous readings of the wall clock and the engine's clock."""

    wall_ns: int
    engine_ns: int

    def to_wall(self, engine_ns: int) -> int:
        """Convert an engine timestamp to wall-clock time."""
        return self.wall_ns - (self.engine_ns - engine_ns)


class Page(Struct, frozen=True, kw_only=True):
    """One page of sorted rows. `total` is the count before pagination and all filters except the account."""

    rows: Sequence[Row]
    total: int
    offset: int
    limit: int


_SORTS: Final[Mapping[str, tuple[Callable[[Row, Clock], Any], bool]]] = {
    "": (lambda row, clock: row.view.cid, False),
    "cid": (lambda row, clock: row.view.cid, False),
    "start": (lambda row, clock: start_ns(row, clock), False),
    "subs": (lambda row, clock: row.view.subscriptions, True),
    "pending": (lambda row, clock: row.view.pending_bytes, True),
    "msgs_to": (lambda row, clock: row.view.traffic.out_msgs, True),
    "msgs_from": (lambda row, clock: row.view.traffic.in_msgs, True),
    "bytes_to": (lambda row, clock: row.view.traffic.out_bytes, True),
    "bytes_from": (lambda row, clock: row.view.traffic.in_bytes, True),
    "last": (lambda row, clock: last_ns(row, clock), True),
    "idle": (lambda row, clock: end_ns(row, clock) - last_ns(row, clock), True),
    "uptime": (lambda row, clock: end_ns(row, clock) - start_ns(row, clock), False),
    "stop": (lambda row, clock: end_ns(row, clock), True),
    "reason": (lambda row, clock: row.closed.reason_text if row.closed else "", False),
    "rtt": (lambda row, clock: row.view.rtt_ns, True),
}
"""Maps each sort option to (key function, descending)."""


def validate_options(options: Mapping[str, Any]) -> None:
    """Raise EndpointError for invalid or conflicting options."""
    sort, state = options.get("sort", ""), options.get("state", OPEN)
    if options.get("filter_subject") and not options.get("acc"):
        raise EndpointError("filter by subject only valid with account filtering")
    if sort not in _SORTS:
        raise EndpointError(f"invalid sorting option: {sort}")
    if sort in ("stop", "reason") and state != CLOSED:
        raise EndpointError(f"sort by {sort} only valid on closed connections")


def page_bounds(options: Mapping[str, Any]) -> tuple[int, int]:
    """Return the offset and limit, using defaults for out-of-range values."""
    limit = options.get("limit", 0)
    return max(options.get("offset", 0), 0), limit if limit > 0 else LIMIT_DEFAULT


def can_page_by_cid(options: Mapping[str, Any]) -> bool:
    """Return whether the page can be determined from the IDs of open connections alone."""
    filters = ("filter_subject", "cid", "user", "mqtt_client")
    return (
        options.get("sort", "") in ("", "cid")
        and options.get("state", OPEN) == OPEN
        and not any(options.get(name) for name in filters)
    )


def select(
    options: Mapping[str, Any],
    rows: Iterable[Row],
    *,
    clock: Clock,
    account: int | None,
    matching_subscribers: Callable[[Sequence[Row]], set[int]],
) -> Page:
    """Filter, sort and paginate `rows`. `account` is the number of the `acc` account, or None for all.

    `matching_subscribers` returns the IDs of the rows subscribed to `filter_subject`.
    """
    offset, limit = page_bounds(options)
    selected = [row for row in rows if account is None or row.view.account == account]
    total = len(selected)
    if options.get("filter_subject"):
        matching = matching_subscribers(selected)
        selected = [row for row in selected if row.view.cid in matching]
    if cid := options.get("cid", 0):
        selected, limit = [row for row in selected if row.view.cid == cid], 1
    if user := options.get("user", ""):
        selected = [row for row in selected if row.metadata.user == user]
    if mqtt_client := options.get("mqtt_client", ""):
        selected = [row for row in selected if row.metadata.mqtt_client == mqtt_client]
    key, descending = _SORTS[options.get("sort", "")]
    selected.sort(key=lambda row: row.view.cid)
    selected.sort(key=lambda row: key(row, clock), reverse=descending)
    return Page(rows=selected[offset : offset + limit], total=total, offset=offset, limit=limit)


def unknown_account(options: Mapping[str, Any], *, now_ns: int) -> dict[str, Any]:
    """Return the response for an unknown account, which is empty rather than an error."""
    offset, limit = page_bounds(options)
    return {
        "server_id": "",
        "now": rfc3339(now_ns),
        "num_connections": 0,
        "total": 0,
        "offset": offset,
        "limit": limit,
        "connections": None,
    }


def connz(
    page: Page,
    options: Mapping[str, Any],
    *,
    server_id: str,
    clock: Clock,
    subscriptions: Mapping[int, Sequence[Any]],
    certificates: Mapping[int, Sequence[Mapping[str, str]]],
) -> dict[str, Any]:
    """Render a page. `subscriptions` and `certificates` hold rendered values for open connections, by connection ID."""
    return {
        "server_id": server_id,
        "now": rfc3339(clock.wall_ns),
        "num_connections": len(page.rows),
        "total": page.total,
        "offset": page.offset,
        "limit": page.limit,
        "connections": [
            _connection(
                row,
                options,
                clock=clock,
                subscriptions=_subscriptions_of(row, subscriptions, options),
                certificates=certificates.get(row.view.cid, ()),
            )
            for row in page.rows
        ],
    }


def _subscriptions_of(row: Row, by_cid: Mapping[int, Sequence[Any]], options: Mapping[str, Any]) -> Sequence[Any]:
    if row.closed is None:
        return by_cid.get(row.view.cid, ())
    detailed = bool(options.get("subscriptions_detail"))
    if detailed or options.get("subscriptions"):
        return render_subscriptions(row.closed.subscription_views, detailed=detailed)
    return ()


def _connection(
    row: Row,
    options: Mapping[str, Any],
    *,
    clock: Clock,
    subscriptions: Sequence[Any],
    certificates: Sequence[Mapping[str, str]],
) -> dict[str, Any]:
    view, metadata, closed = row.view, row.metadata, row.closed
    started, last, end = start_ns(row, clock), last_ns(row, clock), end_ns(row, clock)
    result: dict[str, Any] = {
        "cid": view.cid,
        **_kind(metadata.connection_type),
        "ip": metadata.ip,
        "port": metadata.port,
        "start": rfc3339(started),
        "last_activity": rfc3339(last),
    }
    if closed is not None:
        result["stop"] = rfc3339(end)
        result["reason"] = closed.reason_text
    if view.rtt_ns or metadata.connection_type in _TYPES:
        result["rtt"] = format_go_duration(view.rtt_ns)
    result["uptime"] = format_uptime(end - started)
    result["idle"] = format_uptime(end - last)
    result["pending_bytes"] = view.pending_bytes
    result["in_msgs"] = view.traffic.in_msgs
    result["out_msgs"] = view.traffic.out_msgs
    result["in_bytes"] = view.traffic.in_bytes
    result["out_bytes"] = view.traffic.out_bytes
    if view.stalls:
        result["stalls"] = view.stalls
    result["subscriptions"] = view.subscriptions
    optional = (
        ("name", metadata.name),
        ("lang", metadata.lang),
        ("version", metadata.version),
        ("tls_version", metadata.tls_version),
        ("tls_cipher_suite", metadata.tls_cipher),
    )
    for key, value in optional:
        if value:
            result[key] = value
    if certificates:
        result["tls_peer_certs"] = list(certificates)
    if metadata.tls_first:
        result["tls_first"] = True
    if options.get("auth"):
        result |= _authorization(metadata)
    if subscriptions:
        result["subscriptions_list_detail" if options.get("subscriptions_detail") else "subscriptions_list"] = (
            subscriptions
        )
    if options.get("auth") and metadata.account:
        result["name_tag"] = metadata.account_name or metadata.account
        if metadata.tags:
            result["tags"] = list(metadata.tags)
    if metadata.mqtt_client:
        result["mqtt_client"] = metadata.mqtt_client
    if metadata.proxy_key:
        result["proxy"] = {"key": metadata.proxy_key}
    return result


def _kind(connection_type: ConnectionType) -> dict[str, str]:
    if connection_type in _TYPES:
        return {"kind": "Client", "type": _TYPES[connection_type]}
    return {"kind": "Leafnode"}


def _authorization(metadata: ConnectionMetadata) -> dict[str, Any]:
    result: dict[str, Any] = {}
    if metadata.user:
        result["authorized_user"] = metadata.user
    if metadata.account not in ("", _GLOBAL_ACCOUNT):
        result["account"] = metadata.account
    if metadata.public_jwt:
        result["jwt"] = metadata.public_jwt
    if metadata.issuer:
        result["issuer_key"] = metadata.issuer
    return result


def start_ns(row: Row, clock: Clock) -> int:
    """Return the wall-clock time at which the connection was accepted."""
    if row.closed is not None:
        return row.metadata.started_ns
    return clock.to_wall(row.view.opened_ns) if row.view.accept_info is None else row.view.accept_info.at_ns


def last_ns(row: Row, clock: Clock) -> int:
    """Return the wall-clock time of the connection's last input."""
    view = row.view
    return clock.to_wall(view.last_in_ns) if view.last_in_ns else start_ns(row, clock)


def end_ns(row: Row, clock: Clock) -> int:
    """Return the wall-clock close time, or the current time if the connection is open."""
    return clock.wall_ns if row.closed is None else row.closed.stopped_ns
