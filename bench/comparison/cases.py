"""Benchmark cases: names and load generator arguments.

Names have the form KIND-SHAPE-SIZE or FAMILY-REPLICAS-WORKLOAD. This module does no I/O.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from bench.comparison import features
from bench.comparison.topologies import Topology

# The load generator's loads, `startup`, and the kinds of workload in `bench.jetstream`.
Kind = Literal[
    "flow",
    "request",
    "store",
    "deliver",
    "idle",
    "storm",
    "interest",
    "startup",
    "api",
    "cli",
    "go",
    "backlog",
    "memory",
    "mqtt",
    "ingest",
    "sessions",
    "subscribes",
]
# The limit of the disk that bounds a case: the latency of one fdatasync, or the synced write rate.
DiskLimit = Literal["latency", "rate"]
Transport = Literal["tcp", "tls", "ws", "mqtt"]
# Fsync before every ack, or use the server's default. The two are the same in natsfleet.
Sync = Literal["always", "default"]

SIZES = (16, 128, 1024, 8192, 65536)
SUBJECTS = 10_000
IDLE_CONNECTIONS = 5_000
INTEREST_SUBSCRIPTIONS = 100_000
MQTT_SESSIONS = 10_000
MQTT_FILTERS = 2_000
TOPOLOGY_SIZES = (128, 1024)
STREAM_SIZES = (128, 1024)
CIPHERS = ("aes", "chachapoly")
STREAM_SYNCS: tuple[Sync, ...] = ("always", "default")
# Enough for about a second.
_DELIVERIES = {128: 500_000, 1024: 200_000}

# name without size, transport, arguments of the generator's `flow`
_FLOWS: tuple[tuple[str, Transport, str], ...] = (
    ("pub-1", "tcp", "--shape pub"),
    ("pubsub-1x1", "tcp", "--shape fan"),
    ("fanout-1x16", "tcp", "--shape fan --subscribers 16"),
    ("fanout-1x64", "tcp", "--shape fan --subscribers 64"),
    ("fanin-16x1", "tcp", "--shape fan --publishers 16"),
    ("pairs-8x8", "tcp", "--shape pairs --publishers 8 --subscribers 8"),
    ("queue-1x8", "tcp", "--shape queue --subscribers 8"),
    ("subjects-10k", "tcp", f"--shape subjects --subscribers {SUBJECTS}"),
    ("tls-pubsub-1x1", "tls", "--shape fan"),
    ("ws-pubsub-1x1", "ws", "--shape fan"),
)

# Publishers are on one server of two, subscribers on the other.
_TOPOLOGY_FLOWS: tuple[tuple[Topology, str, str], ...] = (
    ("route", "1x1", "--shape fan"),
    ("route", "8x8", "--shape pairs --publishers 8 --subscribers 8"),
    ("leaf", "1x1", "--shape fan"),
    ("gateway", "1x1", "--shape fan"),
)

_REPLICAS: tuple[tuple[str, Topology | None, tuple[str, ...]], ...] = (
    ("r1", None, ()),
    ("r3", "three", ("--replicas", "3")),
)
# Publishers wait for acknowledgements: one message in flight, or a thousand.
_STORE_FLOWS: tuple[tuple[str, str], ...] = (("sync", "--in-flight 1"), ("async", "--in-flight 1000"))

# family, workload, kind, disk limit. Within a family, the workloads that leave most behind come last.
_WORKLOADS: tuple[tuple[str, str, Kind, DiskLimit | None], ...] = (
    ("api", "account-info", "api", None),
    ("api", "stream-info", "api", None),
    ("api", "consumer-info", "api", None),
    ("api", "message-get", "api", None),
    ("api", "stream-by-subject", "api", None),
    ("api", "list-streams", "api", None),
    ("api", "create-delete-consumer", "api", "latency"),
    ("api", "create-stream", "api", "latency"),
    ("cli", "pub-sync-128", "cli", "latency"),
    ("cli", "pub-sync-32x128", "cli", "latency"),
    ("cli", "kv-put", "cli", "latency"),
    ("cli", "kv-get", "cli", None),
    ("cli", "pub-async-1024", "cli", "rate"),
    ("cli", "pub-async-65536", "cli", "rate"),
    ("cli", "object-put", "cli", "rate"),
    ("cli", "object-get", "cli", None),
    ("kv", "update-1", "api", "latency"),
    ("kv", "update-16", "api", "latency"),
    ("read", "kv-watch", "api", None),
    ("read", "cold-backlog", "backlog", None),
    ("memory", "node", "memory", None),
    ("memory", "monitored", "memory", None),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """A load and the server setup that it needs."""

    name: str
    kind: Kind
    transport: Transport = "tcp"
    load: tuple[str, ...] = ()
    # None for a single server.
    topology: Topology | None = None
    # The JetStream fsync mode, or None to disable JetStream.
    sync: Sync | None = None
    # The cipher for encryption at rest, or empty for none.
    cipher: str = ""
    # The name of a workload in `bench.jetstream`, or empty if `load` describes the case.
    workload: str = ""
    disk_limit: DiskLimit | None = None
    # natsfleet stamps each message with its publisher, which nats-server cannot do.
    is_stamped: bool = False

    @property
    def replicas(self) -> int:
        """The number of replicas of a JetStream case."""
        return 3 if self.topology == "three" else 1

    @property
    def server_group(self) -> str:
        """The name without the workload. Consecutive cases of a group share their servers."""
        return self.name.removesuffix(self.workload)

    @property
    def monitored(self) -> bool:
        """Whether the servers have a monitoring port."""
        return self.workload == "monitored"

    @property
    def timed(self) -> bool:
        """Whether the load runs for a fixed time rather than a fixed count."""
        return self.kind in ("flow", "request", "store", "storm", "mqtt", "ingest")

    @property
    def warmed_up(self) -> bool:
        """Whether the load has a warm-up phase."""
        return self.kind in ("flow", "request", "store", "mqtt", "ingest")

    @property
    def two_ended(self) -> bool:
        """Whether senders connect to the first address and receivers to the last."""
        return self.kind in ("flow", "request", "deliver", "interest", "ingest")

    @property
    def fresh_servers(self) -> bool:
        """Whether each round needs new servers, because a process retains memory once used."""
        return self.kind in ("idle", "memory", "sessions", "subscribes")


def all_cases() -> tuple[Case, ...]:
    """Return all cases in run order."""
    flows = [_flow(name, transport, load, size) for name, transport, load in _FLOWS for size in SIZES]
    stamped = [
        replace(case, name=f"stamped-{case.name}", is_stamped=True)
        for case in flows
        if case.name in ("pubsub-1x1-128", "subjects-10k-128")
    ]
    requests = [
        Case(name=f"request-{count}x1-16", kind="request", load=("--connections", str(count), "--size", "16"))
        for count in (1, 64)
    ]
    idle = Case(name=f"idle-{IDLE_CONNECTIONS}", kind="idle", load=("--connections", str(IDLE_CONNECTIONS)))
    storm, startup = Case(name="storm", kind="storm"), Case(name="startup", kind="startup")
    return (
        *flows,
        *stamped,
        *requests,
        idle,
        storm,
        startup,
        *_topology_cases(),
        *_stream_cases(),
        *_mqtt_cases(),
        *_workload_cases(),
        *_feature_cases(),
    )


def select(patterns: Sequence[str], cases: Iterable[Case]) -> tuple[Case, ...]:
    """Return the cases that match any glob pattern, or all cases if there are no patterns.

    Raise LookupError if a pattern matches nothing.
    """
    known = tuple(cases)
    for pattern in patterns:
        if not any(fnmatch.fnmatchcase(case.name, pattern) for case in known):
            raise LookupError(f"no case matches {pattern!r}; available cases: {', '.join(case.name for case in known)}")
    return tuple(
        case for case in known if not patterns or any(fnmatch.fnmatchcase(case.name, pattern) for pattern in patterns)
    )


def _topology_cases() -> tuple[Case, ...]:
    flows = [
        Case(
            name=f"{topology}-{shape}-{size}", kind="flow", load=(*load.split(), "--size", str(size)), topology=topology
        )
        for topology, shape, load in _TOPOLOGY_FLOWS
        for size in TOPOLOGY_SIZES
    ]
    topologies = dict.fromkeys(topology for topology, _, _ in _TOPOLOGY_FLOWS)
    requests = [
        Case(
            name=f"{topology}-request-1x1-16",
            kind="request",
            load=("--connections", "1", "--size", "16"),
            topology=topology,
        )
        for topology in topologies
    ]
    count = INTEREST_SUBSCRIPTIONS
    name, load = f"route-interest-{count // 1000}k", ("--subscriptions", str(count))
    return (*flows, *requests, Case(name=name, kind="interest", load=load, topology="route"))


def _stream_cases() -> tuple[Case, ...]:
    """Return the JetStream cases: R1, R3, memory and encrypted publishing, then consumer delivery."""
    stored = [
        Case(
            name=f"js-{replication}-{mode}-{size}-{sync}",
            kind="store",
            load=(*load.split(), *extra_flags, "--size", str(size)),
            topology=topology,
            sync=sync,
            disk_limit="latency" if mode == "sync" else None,
        )
        for replication, topology, extra_flags in _REPLICAS
        for mode, load in _STORE_FLOWS
        for size in STREAM_SIZES
        for sync in STREAM_SYNCS
    ]
    in_memory = [
        Case(
            name=f"js-memory-{size}",
            kind="store",
            load=("--in-flight", "1000", "--storage", "memory", "--size", str(size)),
            sync="default",
        )
        for size in STREAM_SIZES
    ]
    encrypted = [
        Case(
            name=f"js-{cipher}-{size}",
            kind="store",
            load=("--in-flight", "1000", "--size", str(size)),
            sync="default",
            cipher=cipher,
        )
        for cipher in CIPHERS
        for size in STREAM_SIZES
    ]
    delivered = [
        Case(
            name=f"js-{consumer_type}-{size}",
            kind="deliver",
            load=("--way", consumer_type, "--messages", str(_DELIVERIES[size]), "--size", str(size)),
            sync="default",
        )
        for consumer_type in ("pull", "push")
        for size in STREAM_SIZES
    ]
    return (*stored, *in_memory, *encrypted, *delivered)


def _mqtt_cases() -> tuple[Case, ...]:
    """Return the MQTT cases. Unless a stream stores its topic, each publisher has one subscriber."""

    def case(name: str, kind: Kind, load: str, sync: Sync = "default") -> Case:
        return Case(name=f"mqtt-{name}", kind=kind, transport="mqtt", load=tuple(load.split()), sync=sync)

    qos0 = [
        case(f"qos0-{pairs}x{pairs}-{size}", "mqtt", f"--qos 0 --pairs {pairs} --size {size}")
        for pairs in (1, 50)
        for size in STREAM_SIZES
    ]
    qos1 = [
        case(f"qos1-50x50-{mode}-128-{sync}", "mqtt", f"--qos 1 --pairs 50 --in-flight {in_flight} --size 128", sync)
        for mode, in_flight in (("sync", 1), ("async", 20))
        for sync in STREAM_SYNCS
    ]
    stored = case("qos1-50-stream-128-default", "ingest", "--connections 50 --in-flight 20 --size 128")
    sessions = case(f"sessions-{MQTT_SESSIONS}", "sessions", f"--sessions {MQTT_SESSIONS}")
    return (
        *qos0,
        *qos1,
        stored,
        sessions,
        case(f"subscribes-{MQTT_FILTERS}", "subscribes", f"--filters {MQTT_FILTERS}"),
    )


def _workload_cases() -> tuple[Case, ...]:
    return tuple(
        Case(
            name=f"{family}-{replication}-{workload}",
            kind=kind,
            topology=topology,
            sync="default",
            workload=workload,
            disk_limit=disk_limit,
        )
        for replication, topology, _ in _REPLICAS
        for family, workload, kind, disk_limit in _WORKLOADS
    )


def _feature_cases() -> tuple[Case, ...]:
    """Return the cases of `features`. Each group's template has the start of their names."""
    go = Case(name="go-r1", kind="go", sync="default")
    groups = (
        (replace(go, name="bench-r1", kind="cli"), features.NATS_BENCH),
        (go, features.GO_CLIENT),
        (replace(go, name="go-r3", topology="three"), features.REPLICATED),
        (replace(go, name="tls-r1", transport="tls"), features.BASIC),
        (replace(go, name="ws-r1", transport="ws"), features.BASIC),
        (replace(go, name="aes-r1", cipher="aes"), features.BASIC),
    )
    return tuple(
        replace(template, name=f"{template.name}-{feature.workload}", workload=feature.workload)
        for template, group in groups
        for feature in group
    )


def _flow(name: str, transport: Transport, load: str, size: int) -> Case:
    return Case(name=f"{name}-{size}", kind="flow", transport=transport, load=(*load.split(), "--size", str(size)))
