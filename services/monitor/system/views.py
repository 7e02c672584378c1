"""The parts of nats-server's monitoring responses that the console reads."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from services.shared.system.jetstream_status import Source
from services.shared.system.reports import Rates
from services.shared.wire.jetstream_values import SequencePair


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


class StorageLimits(Struct, frozen=True):
    max_memory: int = 0
    max_storage: int = 0


class Cluster(Struct, frozen=True):
    name: str = ""
    leader: str | None = None


class Varz(Struct, frozen=True):
    cluster: Cluster | None = None


class Healthz(Struct, frozen=True):
    status: str = "unknown"
    error: str = ""


class Origins(Struct, frozen=True, kw_only=True):
    """The mirror or the sources of a stream in `JSZ`."""

    sources: list[Source] = []
    mirror: Source | None = None

    def list_origins(self) -> list[Source]:
        """Return one entry per origin stream. Of an origin with several filters, return the least healthy entry."""
        ranked = sorted(filter(None, [self.mirror, *self.sources]), key=lambda source: (source.problem, source.lag))
        return list({(source.name, source.external): source for source in ranked}.values())


class HostedConsumer(Struct, frozen=True):
    name: str
    num_pending: int
    num_ack_pending: int
    num_redelivered: int
    delivered: SequencePair


class HostedState(Struct, frozen=True):
    messages: int
    bytes: int
    last_seq: int
    consumer_count: int


class HostedStream(Origins, frozen=True):
    """A server's replica of a stream in `JSZ`."""

    name: str
    state: HostedState
    cluster: Cluster | None = None
    consumer_detail: list[HostedConsumer] | None = None


class AccountUsage(Struct, frozen=True):
    """What an account stores on one server. The reserved sizes are its limits."""

    id: str
    name: str = ""
    memory: int = 0
    storage: int = 0
    reserved_memory: int = 0
    reserved_storage: int = 0
    stream_detail: list[HostedStream] | None = None


class Jsz(Struct, frozen=True):
    disabled: bool = False
    consumers: int = 0
    config: StorageLimits = StorageLimits()
    memory: int = 0
    storage: int = 0
    reserved_storage: int = 0
    account_details: list[AccountUsage] | None = None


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
    rate_limit: RateLimit | None = None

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
    connections: list[Connection] | None = None


class Leafnode(Peer, frozen=True, kw_only=True):
    """A leafnode connection. If it `is_spoke`, the other side is the hub."""

    id: int = 0
    name: str = ""
    account: str = ""
    is_spoke: bool = False
    compression: str = ""


class Leafz(Struct, frozen=True):
    leafs: list[Leafnode] | None = None


class Gateway(Struct, frozen=True):
    connection: Connection | None = None


class Gatewayz(Struct, frozen=True):
    outbound_gateways: dict[str, Gateway] | None = None
    inbound_gateways: dict[str, list[Gateway]] | None = None


class AccountStatistics(Struct, frozen=True):
    acc: str
    name: str = ""
    conns: int = 0
    leafnodes: int = 0
    num_subscriptions: int = 0
    slow_consumers: int = 0
    rate_wait_ns: int = 0
    sent: Volume = Volume()
    received: Volume = Volume()


class Accstatz(Struct, frozen=True):
    account_statz: list[AccountStatistics] | None = None


def group_by_account(pages: Iterable[Accstatz]) -> dict[str, list[AccountStatistics]]:
    """Return the rows that several servers have for each account, by its ID."""
    accounts: dict[str, list[AccountStatistics]] = {}
    for row in (row for page in pages for row in page.account_statz or ()):
        accounts.setdefault(row.acc, []).append(row)
    return accounts
