"""Reads what natsfleet's stall detector logs."""

from __future__ import annotations

from collections.abc import Iterable

from bench.kit.servers import LaunchSpec, Server

_LONG_STEP = "Long step: "


def configure_stall_detector(launch: LaunchSpec) -> str:
    """Return the configuration that logs steps of more than 30 ms, which is empty for nats-server."""
    return "fleet { long_step: 30ms }\n" if launch.label == "ours" else ""


class LongSteps:
    """Remembers which lines it has returned."""

    def __init__(self) -> None:
        self._seen_lines: set[str] = set()

    def take(self, servers: Iterable[Server]) -> tuple[str, ...]:
        """Return the steps that the servers have logged since the previous call."""
        lines = (line for server in servers for line in server.read_log() if _LONG_STEP in line)
        new = [line for line in lines if line not in self._seen_lines]
        self._seen_lines.update(new)
        return tuple(line.partition(_LONG_STEP)[2] for line in new)
