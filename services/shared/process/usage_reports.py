"""How a role that runs separately tells the router of its memory and CPU usage, for `varz` and `STATSZ`."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from natsfleet.shared.linux.usage import NodeUsage
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

REPORT_INTERVAL_S: Final = 2.0
REPORT_LIFETIME_S: Final = 10.0
"""A role that has been silent for this long has stopped, and uses nothing."""


class _Report(msgspec.Struct, frozen=True, kw_only=True):
    role: str
    memory_bytes: int
    cpu_percent: float


async def report_usage(
    role: str, supervisor_pid: int, publish: Callable[[bytes], None], sleep: Callable[[float], Awaitable[None]]
) -> None:
    """Report the role and its supervisor until cancelled. `sleep` is that of the role's event loop."""
    usage = NodeUsage(supervisor_pid)
    while True:
        report = _Report(role=role, memory_bytes=usage.memory_bytes(), cpu_percent=usage.cpu_percent())
        publish(msgspec.json.encode(report))
        await sleep(REPORT_INTERVAL_S)


class ReportedUsage:
    """The sums over the roles that report."""

    def __init__(self) -> None:
        self._by_role: dict[str, tuple[_Report, float]] = {}

    def on_payload(self, payload: bytes) -> None:
        try:
            report = decode_json(payload, _Report)
        except InvalidJsonError:
            return
        self._by_role[report.role] = (report, time.monotonic() + REPORT_LIFETIME_S)

    def memory_bytes(self) -> int:
        return sum(report.memory_bytes for report in self._list_current())

    def cpu_percent(self) -> float:
        return sum(report.cpu_percent for report in self._list_current())

    def _list_current(self) -> list[_Report]:
        now_s = time.monotonic()
        return [report for report, until_s in self._by_role.values() if now_s < until_s]
