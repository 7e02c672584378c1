"""The problems of tiers and of the streams that use them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from natsfleet.shared.problems.formatting import format_bytes, format_duration
from natsfleet.shared.problems.kinds import Problem, build_problem
from natsfleet.shared.problems.node_checks import format_title
from natsfleet.shared.system.reports import JetStreamReport, StreamName, TieredStream, TierStatus

LAG_S_MAX: Final = 300.0
BLOCKED_S_MAX: Final = 10.0
"""An upload that has a known obstacle is a problem sooner."""
_TROUBLES: Final = {
    "down": ("TierDown", "cannot use"),
    "throttled": ("TierThrottled", "is throttled by"),
    "slow": ("TierSlow", "waits long for"),
}


def check_tiers(reports: Iterable[JetStreamReport], now_s: float) -> Iterator[Problem]:
    """An object that several replicas cannot read is one problem."""
    unreadable = dict[StreamName, TieredStream]()
    for report in reports:
        for status in report.tiers.tiers:
            yield from _check_store(report.name, status)
        for stream in report.tiers.streams:
            yield from _check_uploads(stream, now_s)
            if stream.unreadable_object:
                unreadable[stream.stream] = stream
    for name, stream in unreadable.items():
        cause = f"The object {stream.unreadable_object} is missing or damaged, so its readers wait or get errors."
        if stream.fetch_error:
            cause += f" The last error is: {stream.fetch_error}."
        yield build_problem("TierObjectUnreadable", f"{format_title(name)} cannot read an object", cause, stream=name)


def _check_store(node: str, status: TierStatus) -> Iterator[Problem]:
    if status.trouble in _TROUBLES:
        kind, verb = _TROUBLES[status.trouble]
        title = f"{node} {verb} the tier {status.name}"
        cause = f"On {node}, {status.cause}."
        yield build_problem(kind, title, cause, status.since_s, reason=status.name, server=node)


def _check_uploads(stream: TieredStream, now_s: float) -> Iterator[Problem]:
    if stream.is_leader and stream.lag_s > (BLOCKED_S_MAX if stream.obstacle else LAG_S_MAX):
        title = f"{format_title(stream.stream)} is behind with its uploads"
        cause = f"{format_bytes(stream.lag_bytes)} are due, and none was uploaded for {format_duration(stream.lag_s)}"
        cause += f", because {stream.obstacle}." if stream.obstacle else "."
        yield build_problem("TierUploadsBehind", title, cause, now_s - stream.lag_s, stream=stream.stream)
