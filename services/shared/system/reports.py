"""natsfleet-specific monitoring responses: the router's `NODEZ` and the jetstream_node's `GROUPZ`.

Nodes are identified by server name.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from natsfleet.shared.system.jetstream_status import CatchUp

EXPIRY_WARNING_S: Final = 14 * 86_400
FINDINGS_MAX: Final = 2000
"""The limit on each list in a report that `natsfleet_problem` is derived from."""
DISK_LOW_SHARE: Final = 0.1
SITES_MAX: Final = 20_000
"""The limit on the lists that can have an entry for each edge site."""
DEPARTURE_S: Final = 86_400
"""For how long a leafnode that has disconnected is reported as missing."""
SITE_LISTED_MAX: Final = 5
SITE_NAME_CHARS_MAX: Final = 64
SITE_TITLE_CHARS_MAX: Final = 160

_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
_Seconds: TypeAlias = Annotated[float, msgspec.Meta(ge=0, le=1e10)]


class Process(msgspec.Struct, frozen=True):
    """Resource usage of one role. `started_s` is Unix time."""

    role: str
    cpu_s: float
    resident_bytes: int
    open_fds: int
    started_s: float


class Expiry(msgspec.Struct, frozen=True):
    """When a certificate or JWT expires, and when it became valid if that is known, in Unix time."""

    kind: str
    name: str
    time_s: float
    issued_s: float = 0

    @property
    def warning_s(self) -> float:
        """When a warning is due. Automatic renewal usually comes with a third of the lifetime left."""
        return self.time_s - min(EXPIRY_WARNING_S, max(self.time_s - self.issued_s, 0) / 5)


class Harm(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a role has refused, dropped or given up for one cause: in `total`, and `recent`ly, within five minutes."""

    cause: str
    account: str = ""
    stream: str = ""
    consumer: str = ""
    total: int
    recent: int
    since_s: float
    last_s: float
    is_lasting: bool = False
    detail: str = ""


class LimitUse(msgspec.Struct, frozen=True):
    """The use of a limit of the node, an account or a stream. `limit` is the name of its option."""

    limit: str
    used: int
    max: int
    account: str = ""
    stream: str = ""

    @property
    def is_near_count(self) -> bool:
        """Whether nine tenths of a number of objects are used. A limit below ten is usually meant to be reached."""
        return self.max >= 10 and 10 * self.used >= 9 * self.max


class LoginFailures(msgspec.Struct, frozen=True):
    """Refused logins: all since the start, and the `recent` ones with the first one's time and the last one's address."""

    total: int = 0
    recent: int = 0
    since_s: float = 0
    last_ip: str = ""


class SiteBacklog(msgspec.Struct, frozen=True, omit_defaults=True):
    """A site's stream that the hub reads. `age_s` is that of the oldest unsent message, so the clocks need not agree."""

    stream: str
    unsent: _Count = 0
    age_s: _Seconds = 0
    max_age_s: _Seconds = 0


class SiteProblem(msgspec.Struct, frozen=True):
    kind: str
    title: str


class SiteStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an edge site tells its hub. The lists have the most urgent entries, and the totals count all."""

    version: str
    disk_total_bytes: _Count = 0
    disk_free_bytes: _Count = 0
    unsent: _Count = 0
    backlogs: Annotated[list[SiteBacklog], msgspec.Meta(max_length=SITE_LISTED_MAX)] = []
    problems: Annotated[list[SiteProblem], msgspec.Meta(max_length=SITE_LISTED_MAX)] = []
    problems_total: _Count = 0
    is_counted: bool = False
    """Whether `unsent` is all that the hub lacks. Otherwise it is a lower bound, as it is from release 1.2.0.

    The hub clears this while a later status may be waiting on the site's link.
    """

    @property
    def is_disk_low(self) -> bool:
        return self.disk_free_bytes < self.disk_total_bytes * DISK_LOW_SHARE


class EdgeSite(msgspec.Struct, frozen=True, omit_defaults=True):
    """A leafnode of this hub, which connected at `since_s`, or disconnected then for the `reason`.

    After a disconnect, `name` is empty if it has no `server_name`, and `lost_s` is when its link last worked for certain.
    """

    name: str
    account: str
    ip: str
    reason: str
    since_s: float
    nats_version: str = ""
    status: SiteStatus | None = None
    reported_s: float = 0
    status_error: str = ""
    """Why the latest status was ignored."""
    lost_s: float = 0
    settings: str = ""
    """For an enrolled site, the revision of its settings and how they compare with the hub's."""
    takes_settings: bool = False
    member: str = ""
    """The server whose connection this is, if the site has several."""

    @property
    def is_connected(self) -> bool:
        return not self.reason

    @property
    def label(self) -> str:
        return self.name or self.ip

    @property
    def version(self) -> str:
        """That of natsfleet, or else the version of nats-server that the connection has stated."""
        return self.status.version if self.status else self.nats_version and f"NATS {self.nats_version}"

    @property
    def is_counted(self) -> bool:
        """Whether its status has all that the hub lacks now. A site that is away may have stored more since."""
        return self.is_connected and not self.status_error and self.status is not None and self.status.is_counted

    def find_oldest_s(self, backlog: SiteBacklog) -> float | None:
        """Return when a stream's oldest unsent message was stored. A site that is away may have stored one at once."""
        if backlog.unsent:
            return self.reported_s - backlog.age_s
        return None if self.is_connected else self.lost_s

    @property
    def forgotten_s(self) -> float:
        """A departure is kept until a day after the first unsent message can have expired, and at least for a day."""
        backlogs = self.status.backlogs if self.status else ()
        expiries = ((self.find_oldest_s(each) or 0) + each.max_age_s for each in backlogs if each.max_age_s)
        return max(min(expiries, default=0), self.since_s) + DEPARTURE_S


class DuplicateLeafnode(msgspec.Struct, frozen=True):
    """A name that the running servers at `ips` share."""

    name: str
    account: str
    ips: list[str]
    since_s: float


class Rates(msgspec.Struct, frozen=True):
    """How a connection's counters change per second. `pending_bytes` is positive while it falls behind."""

    in_msgs: float = 0
    out_msgs: float = 0
    in_bytes: float = 0
    out_bytes: float = 0
    pending_bytes: float = 0


class LongSteps(msgspec.Struct, frozen=True):
    """The long steps of one kind of thread in a role since the router started, and their total duration."""

    role: str
    thread: str
    steps: int
    duration_s: float


class UnappliedDeclaration(msgspec.Struct, frozen=True):
    """A stream that is not as the node's configuration declares it. `reason` also says what the operator can do."""

    stream: StreamName
    reason: str
    since_s: float


class InvitedSite(msgspec.Struct, frozen=True):
    """A site that was added at `since_s`, and can still join."""

    name: str
    account: str
    since_s: float


class Enrolment(msgspec.Struct, frozen=True, kw_only=True):
    """What a router knows about the enrolled sites."""

    joined: list[str] = []
    """The sites that should be connected."""
    invited: list[InvitedSite] = []
    revoked: list[str] = []
    """The sites that were revoked so recently that an alert could still miss them."""
    unapplied: list[UnappliedDeclaration] = []


class UnreachableIssuer(msgspec.Struct, frozen=True):
    """An identity provider whose keys could not be read since this Unix time. `keys` counts those still in use."""

    url: str
    error: str
    since_s: float
    keys: int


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
    forked_s: float = 0
    """A process that started after this Unix time has replaced another."""
    hub_errors: list[str] = []
    internal_errors: dict[str, int] = {}
    """Counts by role since the router started."""
    long_steps: list[LongSteps] = []
    login_failures: LoginFailures = LoginFailures()
    connected_leafnodes: list[EdgeSite] = []
    departed_leafnodes: list[EdgeSite] = []
    duplicate_leafnodes: list[DuplicateLeafnode] = []
    certificate_error: str = ""
    """Why changed certificate files are not in use."""
    reload_error: str = ""
    """Why the last reload was rejected."""
    harms: list[Harm] = []
    near_limits: list[LimitUse] = []
    missing_gateways: list[str] = []
    unreachable_issuers: list[UnreachableIssuer] = []
    expected_leafnodes: list[str] = []
    invited_leafnodes: list[InvitedSite] = []
    revoked_leafnodes: list[str] = []
    unapplied: list[UnappliedDeclaration] = []
    """The hub's streams for its connected sites that cannot be created."""
    metrics_objects_max: int = 0
    is_lame_duck: bool = False
    stopped_servers: dict[str, float] = {}
    """The servers that have announced their shutdown, with the seconds since each was last heard."""

    @property
    def has_sites(self) -> bool:
        return bool(self.connected_leafnodes or self.departed_leafnodes or self.invited_leafnodes)

    @property
    def started_s(self) -> float:
        """When the node's first process started."""
        return min((role.started_s for role in self.processes), default=0)


class Histogram(msgspec.Struct, frozen=True):
    """Cumulative buckets with their upper bounds."""

    bounds_s: list[float] = []
    buckets: list[int] = []
    count: int = 0
    sum_s: float = 0.0

    def __post_init__(self) -> None:
        if len(self.bounds_s) != len(self.buckets):
            raise ValueError("a histogram needs one bound for each bucket")


class Disk(msgspec.Struct, frozen=True):
    """The store's file system, the WAL and the index cache. Sizes are 0 where the file system reports none."""

    total_bytes: int = 0
    free_bytes: int = 0
    wal_bytes: int = 0
    fsync: Histogram = Histogram()
    index_cache_bytes: int = 0
    index_loads: int = 0


class ReadCounters(msgspec.Struct, frozen=True):
    """Direct gets that were answered as possibly stale, by reason, or refused."""

    no_leader: int = 0
    mirror: int = 0
    refused: int = 0


class Follower(msgspec.Struct, frozen=True, gc=False):
    """A replica as its leader sees it. `lag` is in Raft entries."""

    name: str
    is_current: bool
    lag: int = 0
    catch_up: CatchUp | None = None


class Replica(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One node's replica of a Raft group. `problem` is empty if it is a caught-up voter with a leader."""

    problem: str = ""
    problem_s: float | None = None
    """How long it has had no leader or has been unhealthy otherwise, if that is known."""
    leader: str = ""
    term: int = 0
    voters: list[str] = []
    is_changing: bool = False
    followers: list[Follower] = []
    """Known only on the leader."""


class Group(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The assignment of a stream, or of the meta group if the names are empty. `replica` is None on non-members."""

    account: str = ""
    stream: str = ""
    storage: str = "file"
    configured_replicas: int
    peers: list[str]
    is_moving: bool = False
    move_obstacle: str = ""
    """What the move waits for, if only the operator can supply it."""
    is_account_removed: bool = False
    """The stream stays on the disk, but is not served."""
    replica: Replica | None = None

    @property
    def title(self) -> str:
        """The group's display name."""
        return f"stream '{self.account} > {self.stream}'" if self.stream else "the meta group"


class BlockingKey(msgspec.Struct, frozen=True):
    """A key of an ordered consumer whose unacknowledged message, `stream_seq`, holds back at least `waiting` others.

    The key itself is content of that message, which the monitoring port must not show.
    """

    stream_seq: int
    deliveries: int
    waiting: int
    key: str = ""
    """Only release 1.2.0 fills it in, and cannot decode a report without it."""


class Trend(msgspec.Struct, frozen=True):
    """How a consumer has fared in the last minute. `concern` says what is wrong with it, if anything."""

    concern: str | None = None
    oldest_age_s: float = 0
    tolerated_s: float = 0
    in_per_s: float = 0
    out_per_s: float = 0
    retries_per_s: float = 0
    caught_up_in_s: float | None = None
    overtaken_in_s: float | None = None
    last_pull_s: float | None = None
    pull_error: str = ""
    failing_seq: int = 0


class ConsumerStatus(msgspec.Struct, frozen=True):
    """A consumer's delivery state.

    `held_back` names the rule blocking delivery; `stuck_since` marks an unexplained stall.
    """

    name: str
    num_pending: int
    num_ack_pending: int
    num_redelivered: int
    num_waiting: int
    held_back: str = ""
    stuck_since: str = ""
    blocking_keys: list[BlockingKey] = []
    num_given_up: int = 0
    trend: Trend | None = None


class Encryption(msgspec.Struct, frozen=True, kw_only=True):
    """The state of encryption at rest. `is_pending` is set until all files are authenticated under the current key."""

    is_pending: bool = False
    streams_pending: int = 0
    authentication_failures: int = 0


class StreamName(msgspec.Struct, frozen=True, order=True):
    account: str
    stream: str


class TroubledConsumer(msgspec.Struct, frozen=True):
    stream: StreamName
    status: ConsumerStatus
    since_s: float


class ConsumerWait(msgspec.Struct, frozen=True):
    """The age of a consumer's oldest waiting message."""

    stream: StreamName
    consumer: str
    age_s: float


class StuckLetters(msgspec.Struct, frozen=True):
    """Dead letters of `stream` that `target` does not store."""

    stream: StreamName
    target: str
    pending: int
    error: str
    since_s: float


class SilentSource(msgspec.Struct, frozen=True):
    """A mirror or source that is not connected. `since_s` is 0 if it never was."""

    stream: StreamName
    origin: str
    problem: str
    since_s: float
    site: str = ""
    """The enrolled site that has the origin."""


class UnsentMessages(msgspec.Struct, frozen=True):
    """What another domain lacks from a stream that it reads. `oldest_s` is Unix time. `max_age_s` is 0 if that stays."""

    stream: StreamName
    messages: int = 0
    oldest_s: float = 0
    max_age_s: float = 0
    is_lower_bound: bool = False
    """The stream's copy is not reading it, or has confirmed nothing yet, so it may lack more."""


class Incident(msgspec.Struct, frozen=True):
    """A recent event of the `kind` "repaired", "lost" or "recovered". The names are empty for the meta group."""

    kind: str
    stream: StreamName
    text: str
    time_s: float


class Findings(msgspec.Struct, frozen=True, kw_only=True):
    """What is wrong with a node's streams. Each list has a limit, and `degraded_total` counts beyond it."""

    degraded: list[StreamName] = []
    degraded_total: int = 0
    stalled: list[TroubledConsumer] = []
    lagging: list[TroubledConsumer] = []
    """The consumers with another concern than a stall."""
    near_limits: list[LimitUse] = []
    stuck_letters: list[StuckLetters] = []
    silent_sources: list[SilentSource] = []
    incidents: list[Incident] = []
    damaged: list[StreamName] = []
    quarantined: int = 0
    clock: str = ""
    """What is wrong with the node's system clock."""


class AccountBackup(msgspec.Struct, frozen=True):
    """The seconds since an account's last good backup or, if it has had none, since it has had streams."""

    account: str
    age_s: float
    has_backup: bool
    is_overdue: bool


class RaftConnection(msgspec.Struct, frozen=True):
    """A connection between this node's JetStream role and that of the server `remote`."""

    remote: str
    cid: int
    received_bytes: int
    sent_bytes: int


class TierRequests(msgspec.Struct, frozen=True):
    """A node's requests of one kind to a tier, and the time that they have taken together."""

    kind: str
    total: int
    failures: int
    duration_s: float


class TierStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A tier as one node sees it. `trouble` is empty, or "down", "throttled" or "slow" since the Unix time `since_s`."""

    name: str
    trouble: str = ""
    cause: str = ""
    since_s: float = 0
    stored_bytes: int = 0
    """The objects of the streams that the node leads."""
    requests: list[TierRequests] = []
    uploaded_bytes: int = 0
    downloaded_bytes: int = 0
    cache_bytes: int = 0
    cache_bytes_max: int = 0
    cache_hits: int = 0
    cache_misses: int = 0


def describe_missing_tier(name: str) -> TierStatus:
    cause = "a stream needs the tier, and the node's configuration does not have it"
    return TierStatus(name=name, trouble="down", cause=cause)


class TieredStream(msgspec.Struct, frozen=True, kw_only=True):
    """A replica of a stream with a tier. `tier` is empty while the stream leaves it."""

    stream: StreamName
    tier: str
    is_leader: bool = True
    local_bytes: int = 0
    tiered_bytes: int = 0
    objects: int = 0
    object_bytes: int = 0
    foreign_objects: int = 0
    uploaded_seq: int = 0
    lag_bytes: int = 0
    lag_s: float = 0
    chunk_hits: int = 0
    chunk_misses: int = 0
    obstacle: str = ""
    """Why it cannot upload, if that is known."""
    unreadable_object: str = ""
    fetch_error: str = ""


class TierReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's tiers. `streams` has those that it leads, and those of which it cannot read an object."""

    tiers: list[TierStatus] = []
    streams: list[TieredStream] = []
    near_limits: list[LimitUse] = []


class JetStreamReport(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `GROUPZ`."""

    name: str
    reachable: dict[str, str]
    """Server IDs of the JetStream nodes with recent heartbeats, including this one."""
    groups: list[Group]
    removed: list[str] = []
    """The nodes that were taken out of the meta group, as far as this node has heard of them."""
    is_lame_duck: bool = False
    storage_error: str = ""
    disk: Disk = Disk()
    reads: ReadCounters = ReadCounters()
    elections: int = 0
    raft_connections: list[RaftConnection] = []
    cluster_protocol: int = 0
    store_format: int = 0
    can_finalize: bool = False
    """The store has streams, and all online nodes read a later format than `store_format`."""
    is_split: bool = False
    """The node has streams of its own, although its hub or a nats-server in its cluster runs the same domain."""
    findings: Findings = Findings()
    unapplied: list[UnappliedDeclaration] = []
    unsent: list[UnsentMessages] = []
    """Only on request."""
    harms: list[Harm] = []
    waits: list[ConsumerWait] = []
    """The longest first."""
    backups: list[AccountBackup] = []
    """The oldest first. An account without any backup is listed only if `fleet { backup_interval }` is set."""
    encryption: Encryption = Encryption()
    tiers: TierReport = TierReport()
    process: Process | None = None
    consumers: list[ConsumerStatus] = []
    """Consumers of the requested stream, if this node is its leader."""
