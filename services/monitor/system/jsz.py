"""The parts of the monitoring response `JSZ` that the monitor reads. `views` has the other responses."""

from __future__ import annotations

from msgspec import Struct

from natsfleet.shared.system.jetstream_status import Source


class Cluster(Struct, frozen=True):
    name: str = ""
    leader: str | None = None

    def is_led_by(self, server: str) -> bool:
        """What names no leader is not replicated, and belongs to the server that reports it."""
        return self.leader in (None, server)


class Position(Struct, frozen=True):
    consumer_seq: int = 0
    stream_seq: int = 0
    last_active: str | None = None


class ConsumerSettings(Struct, frozen=True):
    durable_name: str = ""
    description: str = ""


class HostedConsumer(Struct, frozen=True):
    name: str
    num_pending: int
    num_ack_pending: int
    num_redelivered: int
    delivered: Position
    ack_floor: Position = Position()
    num_waiting: int = 0
    created: str = ""
    ts: str = ""
    config: ConsumerSettings = ConsumerSettings()
    cluster: Cluster = Cluster()
    paused: bool = False


class HostedState(Struct, frozen=True):
    messages: int = 0
    bytes: int = 0
    first_seq: int = 0
    last_seq: int = 0
    num_subjects: int = 0
    consumer_count: int = 0


class StreamLimits(Struct, frozen=True):
    max_bytes: int = -1
    max_msgs: int = -1


class DeadLetters(Struct, frozen=True):
    """Those that wait for one target. They are stuck if there is an `error`."""

    pending: int
    error: str = ""


class HostedStream(Struct, frozen=True):
    """A server's replica of a stream. `config` and the consumers are there only if the request asked for them."""

    name: str
    state: HostedState
    created: str = ""
    config: StreamLimits = StreamLimits()
    cluster: Cluster = Cluster()
    stream_raft_group: str = ""
    consumer_detail: list[HostedConsumer] | None = None
    dead_letters: list[DeadLetters] = []
    sources: list[Source] = []
    mirror: Source | None = None

    def list_origins(self) -> list[Source]:
        """Return one entry per origin stream. Of an origin with several filters, return the least healthy entry."""
        ranked = sorted(filter(None, [self.mirror, *self.sources]), key=lambda source: (source.problem, source.lag))
        return list({(source.name, source.external): source for source in ranked}.values())


class AccountUsage(Struct, frozen=True):
    """What an account stores on one server. The reserved sizes are its limits."""

    id: str
    name: str = ""
    memory: int = 0
    storage: int = 0
    reserved_memory: int = 0
    reserved_storage: int = 0
    stream_detail: list[HostedStream] | None = None


class StorageSettings(Struct, frozen=True):
    max_memory: int = 0
    max_storage: int = 0
    domain: str = ""


class ApiCounts(Struct, frozen=True):
    total: int = 0
    errors: int = 0


class Incidents(Struct, frozen=True):
    quarantined: int = 0
    groups_without_quorum: int = 0
    recoveries: int = 0
    damaged_replicas: int = 0
    repaired_messages: int = 0
    lost_messages: int = 0


class Jsz(Struct, frozen=True):
    disabled: bool = False
    streams: int = 0
    consumers: int = 0
    messages: int = 0
    bytes: int = 0
    config: StorageSettings = StorageSettings()
    memory: int = 0
    storage: int = 0
    reserved_storage: int = 0
    api: ApiCounts = ApiCounts()
    meta_cluster: Cluster = Cluster()
    incidents: Incidents = Incidents()
    account_details: list[AccountUsage] | None = None
