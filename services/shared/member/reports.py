"""natsfleet's own monitoring responses: `NODEZ` of the router and `GROUPZ` of the jetstream_node. Nodes go by name."""

from __future__ import annotations

import msgspec


class Process(msgspec.Struct, frozen=True):
    """The resources of one role. `started_s` is Unix time."""

    role: str
    cpu_s: float
    resident_bytes: int
    open_fds: int
    started_s: float


class Expiry(msgspec.Struct, frozen=True):
    """When a certificate or JWT expires, in Unix time."""

    kind: str
    name: str
    time_s: float


class RouterReport(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `NODEZ`."""

    version: str
    has_jetstream: bool
    processes: list[Process]
    expiries: list[Expiry]
    unreachable_routes: list[str]
    """Host and port of configured routes without a connection."""
    leaf_remotes: int
    leaf_remotes_connected: int


class Histogram(msgspec.Struct, frozen=True):
    """Cumulative buckets with their upper bounds."""

    bounds_s: list[float] = []
    buckets: list[int] = []
    count: int = 0
    sum_s: float = 0.0


class Disk(msgspec.Struct, frozen=True):
    """The store's file system and the WAL. Sizes are 0 where the file system reports none."""

    total_bytes: int = 0
    free_bytes: int = 0
    wal_bytes: int = 0
    fsync: Histogram = Histogram()


class Follower(msgspec.Struct, frozen=True):
    """A replica as its leader sees it. `lag` is in Raft entries."""

    name: str
    is_current: bool
    lag: int = 0


class Replica(msgspec.Struct, frozen=True, kw_only=True):
    """One node's replica of a Raft group. `problem` is empty if it is a caught-up voter with a leader."""

    problem: str = ""
    leader: str = ""
    term: int = 0
    voters: list[str] = []
    is_changing: bool = False
    followers: list[Follower] = []
    """Known only on the leader."""


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """A stream's assignment, or with empty names the meta group's. `replica` is None on nodes that it is not assigned to."""

    account: str = ""
    stream: str = ""
    storage: str = "file"
    configured_replicas: int
    peers: list[str]
    is_moving: bool = False
    replica: Replica | None = None

    @property
    def title(self) -> str:
        """The group's name in messages."""
        return f"stream '{self.account} > {self.stream}'" if self.stream else "the meta group"


class ConsumerStatus(msgspec.Struct, frozen=True):
    """`held_back` is the rule that stops delivery. `stuck_since` is set if none does and still nothing is delivered."""

    name: str
    num_pending: int
    num_ack_pending: int
    num_redelivered: int
    num_waiting: int
    held_back: str = ""
    stuck_since: str = ""


class JetStreamReport(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `GROUPZ`."""

    name: str
    reachable: dict[str, str]
    """The server ids of the JetStream nodes whose heartbeats arrive, this one included."""
    groups: list[Group]
    is_lame_duck: bool = False
    storage_error: str = ""
    disk: Disk = Disk()
    elections: int = 0
    cluster_protocol: int = 0
    store_format: int = 0
    process: Process | None = None
    consumers: list[ConsumerStatus] = []
    """Those of the stream that the request names, if this node leads it."""
