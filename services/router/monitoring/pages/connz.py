"""Build the CONNZ response.

`select` filters, sorts and paginates; `connz` renders the page. Details are therefore fetched only for the rows
returned.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from natsfleet.router.auth.directory import ConnectionType
from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.connections.metadata import ConnectionMetadata, decode_metadata
from natsfleet.router.monitoring.pages.certificates import CertificateInfo
from natsfleet.router.monitoring.pages.subsz import (
    SubscriptionDetail,
    SubscriptionLists,
    SubszOptions,
    render_subscriptions,
)
from natsfleet.shared.engine.views import ConnectionView, RateView
from natsfleet.shared.process.steps import Steps, convert_in_steps, filter_in_steps, map_in_steps
from natsfleet.shared.subjects.tokens import is_valid_subject
from natsfleet.shared.system.reports import Rates
from natsfleet.shared.system.requests import EndpointError, RequestOptions
from natsfleet.shared.wire.go_json.fields import GoType, Uint64
from natsfleet.shared.wire.times import format_go_duration, format_uptime, rfc3339

LIMIT_DEFAULT: Final = 1024
OPEN, CLOSED, ALL = 0, 1, 2


class RateLimitInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The lower of the user's and the account's limits, and how the connection has waited for them."""

    max_msgs_per_sec: int = 0
    max_bytes_per_sec: int = 0
    waiting: bool
    waited_ns: int
    refused: int = 0


def waited_ns(rate: RateView | None, *, engine_ns: int) -> int:
    """Return the total length of a connection's waits, including the current one."""
    if rate is None:
        return 0
    return rate.waited_ns + (0 if rate.waiting_since_ns is None else max(engine_ns - rate.waiting_since_ns, 0))


def describe_rate_limit(rate: RateView | None, *, engine_ns: int) -> RateLimitInfo | None:
    if rate is None:
        return None
    return RateLimitInfo(
        max_msgs_per_sec=rate.messages_per_s,
        max_bytes_per_sec=rate.bytes_per_s,
        waiting=rate.waiting_since_ns is not None,
        waited_ns=waited_ns(rate, engine_ns=engine_ns),
        refused=rate.refused,
    )


class ConnzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "ConnzEventOptions"

    sort: Annotated[str, GoType("server.SortOpt")] = ""
    auth: bool = False
    subscriptions: bool = False
    subscriptions_detail: bool = False
    offset: int = 0
    limit: int = 0
    cid: Uint64 = 0
    mqtt_client: str = ""
    state: Annotated[int, GoType("server.ConnState")] = OPEN
    user: str = ""
    acc: str = ""
    filter_subject: str = ""
    # The console's own filters.
    only_clients: bool = False
    only_mqtt: bool = False
    search: str = ""
    """A part of the name, user, account, address or MQTT client ID. Case is ignored."""
    publishes_to: str = ""
    """Selects the clients of `acc` that the engine has seen publishing on this subject, which may have wildcards."""
    rates: bool = False


_TYPES: Final = {
    ConnectionType.STANDARD: "nats",
    ConnectionType.WEBSOCKET: "websocket",
    ConnectionType.MQTT: "mqtt",
    ConnectionType.MQTT_WS: "mqtt",
}
_GLOBAL_ACCOUNT: Final = "$G"


class Row:
    """A candidate connection for the response."""

    __slots__ = ("_load_metadata", "_metadata", "closed", "published", "rates", "view")

    def __init__(self, view: ConnectionView, load_metadata: Callable[[ConnectionView], ConnectionMetadata]) -> None:
        self.view = view
        self.closed: ClosedConnection | None = None
        self.published = ""
        self.rates: Rates | None = None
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
    """Readings of the wall clock and the engine's clock. On a busy host they can be milliseconds apart."""

    wall_ns: int
    engine_ns: int

    def to_wall(self, engine_ns: int) -> int:
        """Convert an engine timestamp to wall-clock time."""
        return self.wall_ns - (self.engine_ns - engine_ns)


class Page(Struct, frozen=True, kw_only=True):
    """One page of sorted rows. `total` is the number of rows that match the filters."""

    rows: Sequence[Row]
    total: int
    offset: int
    limit: int


_SORTS: Final[Mapping[str, tuple[Callable[[Row, Clock], float | str], bool]]] = {
    "": (lambda row, clock: row.view.cid, False),
    "cid": (lambda row, clock: row.view.cid, False),
    "start": (lambda row, clock: row.metadata.started_ns, False),
    "subs": (lambda row, clock: row.view.subscriptions, True),
    "pending": (lambda row, clock: row.view.pending_bytes, True),
    "msgs_to": (lambda row, clock: row.view.traffic.out_msgs, True),
    "msgs_from": (lambda row, clock: row.view.traffic.in_msgs, True),
    "bytes_to": (lambda row, clock: row.view.traffic.out_bytes, True),
    "bytes_from": (lambda row, clock: row.view.traffic.in_bytes, True),
    "last": (lambda row, clock: last_ns(row, clock), True),
    "idle": (lambda row, clock: end_ns(row, clock) - last_ns(row, clock), True),
    "uptime": (lambda row, clock: end_ns(row, clock) - row.metadata.started_ns, False),
    "stop": (lambda row, clock: end_ns(row, clock), True),
    "reason": (lambda row, clock: row.closed.reason_text if row.closed else "", False),
    "rtt": (lambda row, clock: row.view.rtt_ns, True),
    "rate_wait": (lambda row, clock: waited_ns(row.view.rate, engine_ns=clock.engine_ns), True),
    "rate_from": (lambda row, clock: row.rates.in_msgs if row.rates else 0, True),
    "rate_to": (lambda row, clock: row.rates.out_msgs if row.rates else 0, True),
    "rate_pending": (lambda row, clock: row.rates.pending_bytes if row.rates else 0, True),
}
"""Maps each sort option to (key function, descending)."""


def validate_options(options: ConnzOptions) -> None:
    """Raise EndpointError for invalid or conflicting options."""
    sort, state = options.sort, options.state
    if options.filter_subject and not options.acc:
        raise EndpointError("filter by subject only valid with account filtering")
    if options.publishes_to and not (options.acc and is_valid_subject(options.publishes_to)):
        raise EndpointError("publishes_to needs an account and a valid subject")
    if sort not in _SORTS:
        raise EndpointError(f"invalid sorting option: {sort}")
    if sort in ("stop", "reason") and state != CLOSED:
        raise EndpointError(f"sort by {sort} only valid on closed connections")


def page_bounds(options: ConnzOptions | SubszOptions) -> tuple[int, int]:
    """Return the offset and limit, using defaults for out-of-range values."""
    limit = options.limit
    return max(options.offset, 0), limit if limit > 0 else LIMIT_DEFAULT


def can_page_by_cid(options: ConnzOptions) -> bool:
    """Return whether the page can be determined from the IDs of open connections alone."""
    return (
        options.sort in ("", "cid")
        and options.state == OPEN
        and not (options.filter_subject or options.cid or options.user or options.mqtt_client)
        and not (options.only_mqtt or options.search or options.publishes_to)
    )


def select(
    options: ConnzOptions,
    rows: Sequence[Row],
    *,
    clock: Clock,
    account: int | None,
    matching_subscribers: Callable[[Sequence[Row]], set[int]],
) -> Steps[Page]:
    """Filter, sort and paginate `rows`. `account` is the number of the `acc` account, or None for all.

    `matching_subscribers` returns the IDs of the rows subscribed to `filter_subject`.
    """
    offset, limit = page_bounds(options)
    selected = [row for row in rows if account is None or row.view.account == account]
    if options.only_mqtt:
        selected = yield from filter_in_steps(lambda row: _TYPES.get(row.metadata.connection_type) == "mqtt", selected)
    if search := options.search.casefold():
        selected = yield from filter_in_steps(lambda row: search in _searchable_text(row.metadata), selected)
    if options.filter_subject:
        matching = set((yield from convert_in_steps(matching_subscribers, selected)))
        selected = [row for row in selected if row.view.cid in matching]
    if cid := options.cid:
        selected, limit = [row for row in selected if row.view.cid == cid], 1
    if user := options.user:
        selected = yield from filter_in_steps(lambda row: row.metadata.user == user, selected)
    if mqtt_client := options.mqtt_client:
        selected = yield from filter_in_steps(lambda row: row.metadata.mqtt_client == mqtt_client, selected)
    key, descending = _SORTS[options.sort]
    selected.sort(key=lambda row: row.view.cid)
    keys = yield from map_in_steps(lambda row: key(row, clock), selected)
    order = sorted(range(len(selected)), key=keys.__getitem__, reverse=descending)
    return Page(
        rows=[selected[at] for at in order[offset : offset + limit]], total=len(selected), offset=offset, limit=limit
    )


def _searchable_text(metadata: ConnectionMetadata) -> str:
    address = f"{metadata.ip}:{metadata.port}"
    owner = metadata.user, metadata.account, metadata.account_name
    return " ".join((metadata.name, *owner, address, metadata.mqtt_client)).casefold()


class ProxyInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    key: str


class ConnectionInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    cid: int
    kind: str
    type: str = ""
    ip: str
    port: int
    start: str
    last_activity: str
    stop: str = ""
    reason: str = ""
    rtt: str = ""
    uptime: str
    idle: str
    pending_bytes: int
    in_msgs: int
    out_msgs: int
    in_bytes: int
    out_bytes: int
    stalls: int = 0
    subscriptions: int
    name: str = ""
    lang: str = ""
    version: str = ""
    tls_version: str = ""
    tls_cipher_suite: str = ""
    tls_peer_certs: list[CertificateInfo] = []
    tls_first: bool = False
    authorized_user: str = ""
    account: str = ""
    jwt: str = ""
    issuer_key: str = ""
    subscriptions_list: list[str] = []
    subscriptions_list_detail: list[SubscriptionDetail] = []
    name_tag: str = ""
    tags: tuple[str, ...] = ()
    mqtt_client: str = ""
    proxy: ProxyInfo | None = None
    rate_limit: RateLimitInfo | None = None
    published: str = ""
    rates: Rates | None = None


class Connz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    now: str
    num_connections: int
    total: int
    offset: int
    limit: int
    connections: list[ConnectionInfo] | None


def unknown_account(options: ConnzOptions, *, now_ns: int) -> Connz:
    """Return the response for an unknown account, which is empty rather than an error."""
    offset, limit = page_bounds(options)
    return Connz(
        server_id="", now=rfc3339(now_ns), num_connections=0, total=0, offset=offset, limit=limit, connections=None
    )


def connz(
    page: Page,
    options: ConnzOptions,
    *,
    server_id: str,
    clock: Clock,
    subscriptions: Mapping[int, SubscriptionLists],
    certificates: Mapping[int, list[CertificateInfo]],
) -> Connz:
    """Render a page. `subscriptions` and `certificates` hold rendered values for open connections, by connection ID."""
    connections = [
        _connection(
            row,
            options,
            clock=clock,
            subscriptions=_subscriptions_of(row, subscriptions, options),
            certificates=certificates.get(row.view.cid, []),
        )
        for row in page.rows
    ]
    return Connz(
        server_id=server_id,
        now=rfc3339(clock.wall_ns),
        num_connections=len(page.rows),
        total=page.total,
        offset=page.offset,
        limit=page.limit,
        connections=connections,
    )


def _subscriptions_of(row: Row, by_cid: Mapping[int, SubscriptionLists], options: ConnzOptions) -> SubscriptionLists:
    if row.closed is not None and (options.subscriptions_detail or options.subscriptions):
        return render_subscriptions(row.closed.subscriptions, detailed=options.subscriptions_detail)
    return by_cid.get(row.view.cid) or SubscriptionLists()


def _connection(
    row: Row,
    options: ConnzOptions,
    *,
    clock: Clock,
    subscriptions: SubscriptionLists,
    certificates: list[CertificateInfo],
) -> ConnectionInfo:
    view, metadata, closed = row.view, row.metadata, row.closed
    started, last, end = row.metadata.started_ns, last_ns(row, clock), end_ns(row, clock)
    client_type = _TYPES.get(metadata.connection_type, "")
    info = ConnectionInfo(
        cid=view.cid,
        kind="Client" if client_type else "Leafnode",
        type=client_type,
        ip=metadata.ip,
        port=metadata.port,
        start=rfc3339(started),
        last_activity=rfc3339(last),
        stop=rfc3339(end) if closed else "",
        reason=closed.reason_text if closed else "",
        rtt=format_go_duration(view.rtt_ns) if view.rtt_ns or client_type else "",
        uptime=format_uptime(end - started),
        idle=format_uptime(end - last),
        pending_bytes=view.pending_bytes,
        **asdict(view.traffic),
        stalls=view.stalls,
        subscriptions=view.subscriptions,
        name=metadata.name,
        lang=metadata.lang,
        version=metadata.version,
        tls_version=metadata.tls_version,
        tls_cipher_suite=metadata.tls_cipher,
        tls_peer_certs=certificates,
        tls_first=metadata.tls_first,
        subscriptions_list=subscriptions.subjects,
        subscriptions_list_detail=subscriptions.details,
        mqtt_client=metadata.mqtt_client,
        proxy=ProxyInfo(key=metadata.proxy_key) if metadata.proxy_key else None,
        rate_limit=describe_rate_limit(view.rate, engine_ns=clock.engine_ns),
        published=row.published,
        rates=row.rates,
    )
    if not options.auth:
        return info
    return replace(
        info,
        authorized_user=metadata.user,
        account="" if metadata.account == _GLOBAL_ACCOUNT else metadata.account,
        jwt=metadata.public_jwt,
        issuer_key=metadata.issuer,
        name_tag=metadata.account and (metadata.account_name or metadata.account),
        tags=metadata.tags if metadata.account else (),
    )


def last_ns(row: Row, clock: Clock) -> int:
    """Return the wall-clock time of the connection's last input."""
    view = row.view
    return clock.to_wall(view.last_in_ns) if view.last_in_ns else row.metadata.started_ns


def end_ns(row: Row, clock: Clock) -> int:
    """Return the wall-clock close time, or the current time if the connection is open."""
    return clock.wall_ns if row.closed is None else row.closed.stopped_ns
