"""The parts of nats-server's monitoring responses that the monitor reads, with one type for all readers of each.

Fields that are not named here may have any value, so that the replies of nats-server and of other releases pass.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.shared.system.reports import Rates

ERROR_STATUSES: Final = range(400, 600)


class Volume(Struct, frozen=True):
    msgs: int = 0
    bytes: int = 0

    def __add__(self, other: Volume) -> Volume:
        return Volume(self.msgs + other.msgs, self.bytes + other.bytes)


class Link(Struct, frozen=True):
    """A route or a gateway in `STATSZ`."""

    name: str = ""
    sent: Volume = Volume()
    received: Volume = Volume()


class StorageUsage(Struct, frozen=True):
    storage: int = 0


class Listener(Struct, frozen=True):
    """A block of `VARZ` for one kind of connection. It is empty if that is not configured."""

    name: str = ""
    port: int = 0
    tls_cert_not_after: str | None = None


class CountsByKind(Struct, frozen=True):
    clients: int
    routes: int
    gateways: int
    leafs: int


class Varz(Struct, frozen=True):
    server_id: str
    server_name: str
    version: str
    start: str
    config_load_time: str
    cluster: Listener
    gateway: Listener
    leaf: Listener
    websocket: Listener
    mqtt: Listener
    slow_consumer_stats: CountsByKind
    stale_connection_stats: CountsByKind
    in_msgs: int
    out_msgs: int
    in_bytes: int
    out_bytes: int
    in_client_msgs: int
    out_client_msgs: int
    in_client_bytes: int
    out_client_bytes: int
    subscriptions: int
    connections: int
    max_connections: int
    total_connections: int
    remotes: int
    http_req_stats: dict[str, int]
    tls_cert_not_after: str | None = None


class Healthz(Struct, frozen=True):
    status: str = "unknown"
    error: str = ""
    status_code: int = 200

    def __post_init__(self) -> None:
        if self.status_code != 200 and self.status_code not in ERROR_STATUSES:
            raise ValueError("status_code is neither 200 nor an error")


class Profilez(Struct, frozen=True):
    profile: bytes | None
    error: str


class EngineCounters(Struct, frozen=True):
    punts: int
    flush_stalls: int
    stalled: int
    dropped_events: int
    waiting_events: int
    stuck_bytes: int


class MqttCounters(Struct, frozen=True):
    connections: int
    store_failures: int
    protocol_errors: int
    received_qos0: int
    received_qos1: int
    received_qos2: int


class Expvarz(Struct, frozen=True):
    """Only natsfleet has the counters."""

    cmdline: list[str] = []
    engine: EngineCounters | None = None
    mqtt: MqttCounters | None = None


class JetStreamUsage(Struct, frozen=True):
    stats: StorageUsage = StorageUsage()


class Statistics(Struct, frozen=True):
    """`STATSZ`."""

    start: str = ""
    mem: int = 0
    cpu: int | float = 0
    cores: int = 0
    connections: int = 0
    subscriptions: int = 0
    slow_consumers: int = 0
    sent: Volume = Volume()
    received: Volume = Volume()
    sent_to_clients: Volume | None = None
    received_from_clients: Volume | None = None
    routes: list[Link] = []
    gateways: list[Link] = []
    jetstream: JetStreamUsage | None = None

    @property
    def client_sent(self) -> Volume:
        """A server that does not count its clients separately gives the total."""
        return self.sent_to_clients or self.sent

    @property
    def client_received(self) -> Volume:
        return self.received_from_clients or self.received

    def sum_routes(self) -> list[Link]:
        """Return one link per remote server, with the traffic of all routes to it."""
        sums: dict[str, Link] = {}
        for route in self.routes:
            earlier = sums.get(route.name, Link())
            sums[route.name] = Link(route.name, earlier.sent + route.sent, earlier.received + route.received)
        return list(sums.values())


class RateLimit(Struct, frozen=True):
    max_msgs_per_sec: int = 0
    max_bytes_per_sec: int = 0
    waiting: bool = False
    waited_ns: int = 0


class Subscription(Struct, frozen=True):
    subject: str = ""
    qgroup: str = ""

    def __str__(self) -> str:
        return f"{self.subject} (queue group {self.qgroup})" if self.qgroup else self.subject


class Peer(Struct, frozen=True, kw_only=True):
    """What all kinds of connections have."""

    ip: str = ""
    port: int = 0
    rtt: str = ""
    in_msgs: int = 0
    out_msgs: int = 0
    in_bytes: int = 0
    out_bytes: int = 0
    subscriptions: int = 0
    subscriptions_list: list[str] = []
    subscriptions_list_detail: list[Subscription] = []
    rate_limit: RateLimit | None = None

    def list_subscriptions(self) -> list[Subscription]:
        """They have their queue groups only if the request has asked for details."""
        return self.subscriptions_list_detail or [Subscription(subject) for subject in self.subscriptions_list]

    @property
    def rate_wait_ns(self) -> int:
        return self.rate_limit.waited_ns if self.rate_limit else 0

    @property
    def address(self) -> str:
        return f"[{self.ip}]:{self.port}" if ":" in self.ip else f"{self.ip}:{self.port}"


class Connection(Peer, frozen=True, kw_only=True):
    cid: int = 0
    type: str = ""
    name: str = ""
    lang: str = ""
    version: str = ""
    account: str = "$G"
    authorized_user: str = ""
    mqtt_client: str = ""
    tls_version: str = ""
    start: str = ""
    last_activity: str = ""
    uptime: str = ""
    idle: str = ""
    stop: str = ""
    reason: str = ""
    pending_bytes: int = 0
    name_tag: str = ""
    published: str = ""
    rates: Rates | None = None

    @property
    def measured(self) -> Rates:
        return self.rates or Rates()


class Connz(Struct, frozen=True):
    total: int = 0
    num_connections: int = 0
    offset: int = 0
    limit: int = 0
    connections: list[Connection] | None = None


class Route(Peer, frozen=True, kw_only=True):
    rid: int
    remote_name: str
    pending_size: int
    account: str = ""


class Routez(Struct, frozen=True):
    routes: list[Route]


class Leafnode(Peer, frozen=True, kw_only=True):
    """A leafnode connection. If it `is_spoke`, the other side is the hub."""

    id: int = 0
    name: str = ""
    account: str = ""
    is_spoke: bool = False
    compression: str = ""


class Leafz(Struct, frozen=True):
    leafnodes: int = 0
    leafs: list[Leafnode] | None = None


class Gateway(Struct, frozen=True):
    configured: bool = False
    connection: Connection | None = None


class RemoteGateway(NamedTuple):
    name: str
    direction: str
    gateway: Gateway


class Gatewayz(Struct, frozen=True):
    name: str = ""
    outbound_gateways: dict[str, Gateway] | None = None
    inbound_gateways: dict[str, list[Gateway]] | None = None

    def list_gateways(self) -> list[RemoteGateway]:
        """Return the outbound gateways, and then the inbound ones."""
        found = [RemoteGateway(name, "outbound", each) for name, each in (self.outbound_gateways or {}).items()]
        for name, gateways in (self.inbound_gateways or {}).items():
            found += [RemoteGateway(name, "inbound", each) for each in gateways]
        return found


class AccountStatistics(Struct, frozen=True):
    acc: str
    name: str = ""
    conns: int = 0
    total_conns: int = 0
    leafnodes: int = 0
    num_subscriptions: int = 0
    slow_consumers: int = 0
    rate_wait_ns: int = 0
    sent: Volume = Volume()
    received: Volume = Volume()


class Accstatz(Struct, frozen=True):
    account_statz: list[AccountStatistics] | None = None


class JwtLimits(Struct, frozen=True):
    subs: int = 0
    data: int = 0
    payload: int = 0
    imports: int = 0
    exports: int = 0
    wildcards: bool = False
    conn: int = 0
    leaf: int = 0


class NatsClaims(Struct, frozen=True):
    limits: JwtLimits = JwtLimits()


class DecodedJwt(Struct, frozen=True):
    nats: NatsClaims = NatsClaims()


class AccountDetail(Struct, frozen=True):
    account_name: str
    client_connections: int
    leafnode_connections: int
    subscriptions: int
    is_system: bool = False
    expired: bool = False
    complete: bool = False
    jetstream_enabled: bool = False
    name_tag: str = ""
    decoded_jwt: DecodedJwt = DecodedJwt()


class Accountz(Struct, frozen=True):
    """It has the `account_detail` if the request named an account."""

    accounts: list[str] = []
    account_detail: AccountDetail | None = None


def group_by_account(pages: Iterable[Accstatz]) -> dict[str, list[AccountStatistics]]:
    """Return the rows that several servers have for each account, by its ID."""
    accounts: dict[str, list[AccountStatistics]] = {}
    for row in (row for page in pages for row in page.account_statz or ()):
        accounts.setdefault(row.acc, []).append(row)
    return accounts
