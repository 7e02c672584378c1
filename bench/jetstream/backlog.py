"""Cold reads of an old backlog.

A backlog has one part per round and a tail that is never read. No server can therefore hold a part in its own cache,
whether from an earlier round or from writing it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bench.comparison.results import extract_metrics
from bench.jetstream import disk, probe
from bench.jetstream.deployment import Deployment
from bench.jetstream.workload import Setting
from bench.kit import process_table

_TAIL_BYTES = 32 * 1024 * 1024
_FILL_BYTES_IN_FLIGHT = 4 * 1024 * 1024
_FILL_MESSAGES_IN_FLIGHT_MAX = 1_000
_LIVE_PUBLISHES_PER_SECOND = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """A stream of `parts` parts, each with `messages` messages of `size` bytes."""

    parts: int
    messages: int
    size: int

    def fill(self, deployment: Deployment) -> None:
        """Create the stream and publish its messages."""
        total = self.parts * self.messages + _TAIL_BYTES // self.size
        in_flight = max(1, min(_FILL_BYTES_IN_FLIGHT // self.size, _FILL_MESSAGES_IN_FLIGHT_MAX))
        load = ["store", "--replicas", str(deployment.replicas), "--messages", str(total), "--size", str(self.size)]
        deployment.generate([*load, "--in-flight", str(in_flight), "--warmup", "0"])

    def replay(self, deployment: Deployment, part: int) -> Mapping[str, Any]:
        """Read a part through server number `part`. The report's `disk_read_bytes` shows how cold the read was."""
        pids = deployment.processes()
        before = process_table.disk_read_bytes(pids)
        load = ["replay", "--first", str(1 + part * self.messages), "--messages", str(self.messages)]
        report = deployment.generate([*load, "--size", str(self.size)], server=part)
        return {**report, "disk_read_bytes": process_table.disk_read_bytes(pids) - before}


class ColdRead:
    """A pull consumer reads 1 KiB messages from disk. The latencies are those of publishes to another stream."""

    def prepare(self, setting: Setting) -> None:
        setting.deployment.create_stream(probe.STREAM, probe.SUBJECT)
        self._backlog(setting).fill(setting.deployment)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment = setting.deployment
        disk.evict(deployment.store)
        port = deployment.server(number).load_port
        with probe.probing(port, ["publish"], per_second=_LIVE_PUBLISHES_PER_SECOND) as latencies:
            report = self._backlog(setting).replay(deployment, number)
        live = latencies["publish"]
        return {
            **extract_metrics(report),
            "live_p50_us": live.p50_us,
            "live_p99_us": live.p99_us,
            "disk_read_mib": report["disk_read_bytes"] / 2**20,
        }

    def _backlog(self, setting: Setting) -> Backlog:
        return Backlog(parts=setting.schedule.rounds, messages=setting.count(150_000), size=1024)
