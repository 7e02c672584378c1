"""Turns the stall detector's findings into log lines and counts."""

from __future__ import annotations

from typing import Final, NamedTuple

from services.shared.engine.long_steps import LongStep
from services.shared.telemetry.log import About
from services.shared.wire.quote import quote

LOG_INTERVAL_NS: Final = 60_000_000_000
"""Within this time, one activity of a thread is logged again only for a step that is twice as long."""


class StepCount(NamedTuple):
    """What one report adds to the metrics of a thread."""

    thread: str
    steps: int
    duration_ns: int

    def encode(self, role: str) -> bytes:
        """Return the payload for the `LONG_STEPS` subject."""
        return f"{role} {self.thread} {self.steps} {self.duration_ns}".encode()


def count_step(step: LongStep) -> StepCount:
    """A step that is reported several times counts once."""
    return StepCount(step.thread, int(not step.reported_ns), step.cpu_ns + step.blocked_ns - step.reported_ns)


def describe_step(step: LongStep, about: About) -> str:
    """Return the log line. `about` names the stream of the step's group, if it is known."""
    work = f"task {quote(step.task)}" if step.task else f"operation {quote(step.activity)}"
    if about.stream:
        work += f" of stream '{about.account} > {about.stream}'"
    elif step.group is not None:
        work += f" of group {step.group}"
    times = f"{step.cpu_ns / 1e9:.3f} s of CPU"
    if step.blocked_ns:
        times += f", {step.blocked_ns / 1e9:.3f} s blocked"
    verb = "is still running after" if step.is_running else "took"
    return f"Long step: the {step.thread.replace('_', ' ')} thread {verb} {step.elapsed_ns / 1e9:.3f} s ({times}) in {work}"


class _Logged(NamedTuple):
    at_ns: int
    elapsed_ns: int
    omitted: int


class StepLogLimit:
    """Limits the log lines about long steps, without hiding a step behind a much shorter one."""

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], _Logged] = {}

    def admit(self, step: LongStep, *, now_ns: int) -> int | None:
        """Return how many such steps were omitted since the last line, or None if this one is omitted too."""
        key = step.thread, step.activity
        last = self._last.get(key)
        is_recent = last is not None and now_ns - last.at_ns < LOG_INTERVAL_NS
        # A step that was reported while it ran took seconds, so its later reports cannot flood the log.
        if last is not None and is_recent and not step.reported_ns and step.elapsed_ns < 2 * last.elapsed_ns:
            self._last[key] = last._replace(omitted=last.omitted + 1)
            return None
        self._last[key] = _Logged(now_ns, step.elapsed_ns, 0)
        return last.omitted if last is not None else 0
