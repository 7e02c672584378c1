"""Aggregates the rounds of a case into a row of medians and ours / theirs ratios."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.comparison.cases import Case, Kind

GENERATOR_BOUND_CORES = 0.95
BACKGROUND_CORES = 0.15

_RATE = {"per_second": "throughput_ratio", "cpu_s_per_million": "cpu_ratio"}
_RATE_AND_LATENCY = {**_RATE, "p50_us": "p50_ratio", "p99_us": "p99_ratio", "wake_ups": "wake_up_ratio"}
# For each kind of case: metric -> name of its ratio.
_RATIOS: Mapping[Kind, Mapping[str, str]] = {
    "flow": _RATE,
    "request": _RATE_AND_LATENCY,
    "store": _RATE_AND_LATENCY,
    "deliver": _RATE,
    "api": _RATE_AND_LATENCY,
    "cli": _RATE_AND_LATENCY,
    "go": _RATE,
    "backlog": {
        **_RATE,
        "live_p50_us": "live_p50_ratio",
        "live_p99_us": "live_p99_ratio",
        "disk_read_mib": "disk_read_ratio",
    },
    "mqtt": _RATE,
    "ingest": _RATE,
    "sessions": {**_RATE, "wake_ups": "wake_up_ratio", "memory_mib": "memory_ratio"},
    "subscribes": _RATE,
    "memory": {"memory_mib": "memory_ratio", "idle_cpu_ms": "idle_cpu_ratio"},
    "idle": {"cpu_s_per_million": "cpu_ratio", "bytes_per_connection": "bytes_per_connection_ratio"},
    "interest": {
        "settle_ms": "settle_ratio",
        "appear_ms": "appear_ratio",
        "vanish_ms": "vanish_ratio",
        "cpu_s_per_million": "cpu_ratio",
    },
    "storm": {"per_second": "connection_rate_ratio", "cpu_s_per_million": "cpu_ratio"},
    "startup": {"startup_ms": "startup_ratio"},
}


@dataclass(slots=True)
class ServerResults:
    """One server's results for a case."""

    rounds: list[Mapping[str, float]] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    lost: int = 0

    def medians(self) -> dict[str, float]:
        """Return the median of each metric over the successful rounds."""
        names = self.rounds[0].keys() if self.rounds else ()
        return {name: statistics.median(metrics[name] for metrics in self.rounds) for name in names}


def extract_metrics(run: Mapping[str, Any]) -> dict[str, float]:
    """Return the metrics of a successful generator run.

    CPU is in seconds per million messages, or equivalently microseconds per message. `generator_busy`, `server_busy`
    and `others_busy` are average cores used. A generator near 1 was the bottleneck. If generator and server sum to
    about 1, they shared a core.
    """
    messages = max(run["messages"], 1)
    result = {
        "cpu_s_per_million": run["server_cpu_s"] / messages * 1e6,
        "generator_busy": run["generator_cpu_s"] / run["seconds"],
        "server_busy": run["server_cpu_s"] / run["seconds"],
        "others_busy": run["others_cpu_s"] / run["seconds"],
    }
    if "busiest_thread_cpu_s" in run:
        result["busiest_thread_us"] = run["busiest_thread_cpu_s"] / messages * 1e6
    if "server_wake_ups" in run:
        result["wake_ups"] = run["server_wake_ups"] / messages
    for name in (
        "per_second",
        "p50_us",
        "p99_us",
        "bytes_per_connection",
        "settle_ms",
        "appear_ms",
        "vanish_ms",
        "memory_mib",
    ):
        if name in run:
            result[name] = run[name]
    return result


def ratio(ours: float | None, theirs: float | None) -> float | None:
    """Return ours / theirs, or None if either is missing or theirs is not positive."""
    if ours is None or theirs is None or theirs <= 0:
        return None
    return ours / theirs


def build_row(case: Case, *, ours: ServerResults, theirs: ServerResults) -> dict[str, Any]:
    """Build a case's row: the ratios and the absolute metrics of both servers.

    Every row has `throughput_ratio` and `cpu_ratio`, which are None if not applicable. For `storm`, throughput is the
    connection rate. `busiest_thread_ratio` compares our busiest thread with all of theirs, because Go moves its work
    between threads.
    """
    medians = {"ours": ours.medians(), "theirs": theirs.medians()}
    row: dict[str, Any] = {"case": case.name, "throughput_ratio": None, "cpu_ratio": None}
    for metric, name in _RATIOS[case.kind].items():
        row[name] = ratio(medians["ours"].get(metric), medians["theirs"].get(metric))
    row["busiest_thread_ratio"] = ratio(
        medians["ours"].get("busiest_thread_us"), medians["theirs"].get("cpu_s_per_million")
    )
    if case.kind == "storm":
        row["throughput_ratio"] = row["connection_rate_ratio"]
    for label, side in (("ours", ours), ("theirs", theirs)):
        row[label] = {
            **medians[label],
            "rounds": [_main_metric(case, metrics) for metrics in side.rounds],
            "lost": side.lost,
            "errors": list(side.errors),
        }
    return row


def relate_to_fdatasync(case: Case, row: Mapping[str, Any], fdatasync_us: float) -> dict[str, float | None]:
    """Return the row's `disk` entry.

    For a publish that nats-server did not fsync, the entry compares our p50 with theirs plus one fdatasync.
    """
    theirs = row["theirs"].get("p50_us")
    if case.sync == "always" or case.kind == "api" or theirs is None:
        return {"fdatasync_us": fdatasync_us}
    bound = theirs + fdatasync_us
    return {"fdatasync_us": fdatasync_us, "bound_us": bound, "bound_ratio": ratio(row["ours"].get("p50_us"), bound)}


def relate_to_write_rate(row: Mapping[str, Any], bytes_per_second: float) -> dict[str, float | None]:
    """Return the row's `disk` entry, with the share of the disk's rate that our payloads on all replicas reach."""
    stored = row["ours"].get("stored_bytes_per_second")
    return {"synced_bytes_per_second": bytes_per_second, "share": ratio(stored, bytes_per_second)}


def failed(row: Mapping[str, Any]) -> bool:
    """Return whether any round failed or lost messages on either server."""
    return any(row[label]["errors"] or row[label]["lost"] for label in ("ours", "theirs"))


def limited_by_generator(row: Mapping[str, Any], *, busy: float = GENERATOR_BOUND_CORES) -> Sequence[str]:
    """Return the sides on which the generator was saturated."""
    return [label for label in ("ours", "theirs") if row[label].get("generator_busy", 0.0) >= busy]


def background_load(row: Mapping[str, Any], *, busy: float = BACKGROUND_CORES) -> float | None:
    """Return the cores used by unrelated processes, if that was enough to skew the results."""
    others = max(row[label].get("others_busy", 0.0) for label in ("ours", "theirs"))
    return others if others >= busy else None


def _main_metric(case: Case, metrics: Mapping[str, float]) -> float:
    match case.kind:
        case "idle":
            return metrics["bytes_per_connection"]
        case "interest":
            return metrics["settle_ms"]
        case "memory" | "sessions":
            return metrics["memory_mib"]
        case "startup":
            return metrics["startup_ms"]
        case _:
            return metrics["per_second"]
