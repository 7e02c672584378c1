"""Process-level endpoints: PROFILEZ validation, EXPVARZ, IPQUEUESZ and RAFTZ."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from services.shared.wire.quote import quote
from services.shared.wire.times import format_go_duration

PROFILEZ_OPTION_TYPES: Final = {"name": "string", "debug": "int", "duration": "int:time.Duration"}
IPQUEUESZ_OPTION_TYPES: Final = {"all": "bool", "filter": "string"}
RAFTZ_OPTION_TYPES: Final = {"account": "string", "group": "string"}
CPU_PROFILE: Final = "cpu"
STACKS: Final = "goroutine"
"""The stack dump profile. It is the only one with a text format, selected by a nonzero `debug`."""
PROFILES: Final = (CPU_PROFILE, "allocs", "heap", STACKS)
PROFILE_MAX_NS: Final = 15_000_000_000
TRUSTED_PROFILE_MAX_NS: Final = 600_000_000_000
"""Maximum profile duration for this node's monitor. Other requesters are limited to PROFILE_MAX_NS."""


def validate_profile_request(options: Mapping[str, Any], *, is_trusted: bool) -> str:
    """Return an error message, or an empty string if the request is valid."""
    name, duration_ns = options.get("name", ""), options.get("duration", 0)
    max_ns = TRUSTED_PROFILE_MAX_NS if is_trusted else PROFILE_MAX_NS
    if not name:
        return "Profile name not specified"
    if name not in PROFILES:
        return f"Profile {quote(name)} not found"
    if not 0 <= duration_ns <= max_ns or (name == CPU_PROFILE and duration_ns == 0):
        return f"Duration {format_go_duration(duration_ns)} should be between 0s and {format_go_duration(max_ns)}"
    if options.get("debug") and name != STACKS:
        return f"Profile {quote(name)} has no text format; open it with go tool pprof"
    return ""


ENGINE_COUNTERS: Final = ("punts", "flush_stalls", "stalled", "stuck_bytes")
"""Engine counters exposed through EXPVARZ."""


def expvarz(
    *, memory_bytes: int, argv: Sequence[str], totals: Mapping[str, int], waiting_events: int, dropped_events: int
) -> dict[str, Any]:
    """Render the command line, memory usage and engine counters."""
    engine = {name: totals[name] for name in ENGINE_COUNTERS}
    engine |= {"waiting_events": waiting_events, "dropped_events": dropped_events}
    mqtt = {name.removeprefix("mqtt_"): count for name, count in totals.items() if name.startswith("mqtt_")}
    return {"memstats": {"Sys": memory_bytes}, "cmdline": list(argv), "engine": engine, "mqtt": mqtt}


def ipqueuesz() -> dict[str, Any]:
    """Return an empty response: the router has no internal queues to report."""
    return {}


def raftz() -> dict[str, Any]:
    """Return an empty response: the router has no Raft groups."""
    return {}
