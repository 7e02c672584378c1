"""Process-level endpoints: PROFILEZ, EXPVARZ, IPQUEUESZ, and JSZ without JetStream."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from natsfleet.router.monitoring.sources import ProfilezOptions
from natsfleet.shared.engine.views import Totals
from natsfleet.shared.system.jetstream_status import NodeConfig, UsageStats
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration


class IpqueueszOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "IpqueueszEventOptions"

    all: bool = False
    filter: str = ""


class ExpvarzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "ExpvarzEventOptions"


CPU_PROFILE: Final = "cpu"
STACKS: Final = "goroutine"
"""The stack dump profile. It is the only one with a text format, selected by a nonzero `debug`."""
PROFILES: Final = (CPU_PROFILE, "allocs", "heap", STACKS)
PROFILE_MAX_NS: Final = 15_000_000_000
TRUSTED_PROFILE_MAX_NS: Final = 600_000_000_000
"""Maximum profile duration for this node's monitor. Other requesters are limited to PROFILE_MAX_NS."""


class Profilez(Struct, frozen=True):
    profile: bytes | None
    error: str


def validate_profile_request(options: ProfilezOptions, *, is_trusted: bool) -> str:
    """Return an error message, or an empty string if the request is valid."""
    name, duration_ns = options.name, options.duration
    max_ns = TRUSTED_PROFILE_MAX_NS if is_trusted else PROFILE_MAX_NS
    if not name:
        return "Profile name not specified"
    if name not in PROFILES:
        return f"Profile {quote(name)} not found"
    if not 0 <= duration_ns <= max_ns or (name == CPU_PROFILE and duration_ns == 0):
        return f"Duration {format_go_duration(duration_ns)} should be between 0s and {format_go_duration(max_ns)}"
    if options.debug and name != STACKS:
        return f"Profile {quote(name)} has no text format; open it with go tool pprof"
    return ""


class EngineCounters(Struct, frozen=True, kw_only=True):
    punts: int
    flush_stalls: int
    stalled: int
    stuck_bytes: int
    waiting_events: int
    dropped_events: int


class MqttCounters(Struct, frozen=True):
    connections: int
    received_qos0: int
    received_qos1: int
    received_qos2: int
    store_failures: int
    protocol_errors: int


class Expvarz(Struct, frozen=True, kw_only=True):
    memstats: dict[str, int]
    cmdline: Sequence[str]
    engine: EngineCounters
    mqtt: MqttCounters


def expvarz(
    *, memory_bytes: int, argv: Sequence[str], totals: Totals, waiting_events: int, dropped_events: int
) -> Expvarz:
    """Report the command line, memory usage and engine counters."""
    engine = EngineCounters(
        punts=totals.punts,
        flush_stalls=totals.flush_stalls,
        stalled=totals.stalled,
        stuck_bytes=totals.backlog_bytes,
        waiting_events=waiting_events,
        dropped_events=dropped_events,
    )
    mqtt = MqttCounters(
        totals.mqtt.conns, *totals.mqtt.received, totals.mqtt.store_failures, totals.mqtt.protocol_errors
    )
    return Expvarz(memstats={"Sys": memory_bytes}, cmdline=argv, engine=engine, mqtt=mqtt)


class DisabledJsz(UsageStats, frozen=True, kw_only=True):
    """The JSZ response of a node without JetStream."""

    server_id: str
    now: str
    disabled: bool = True
    config: NodeConfig = NodeConfig(max_memory=0, max_storage=0)
    streams: int = 0
    consumers: int = 0
    messages: int = 0
    bytes: int = 0
    total: int = 0
