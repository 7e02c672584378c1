"""Runs the stall detector of a role, which logs and counts the long steps of its shared threads.

The engine measures the steps (`natsfleet_driver::steps`). A step of the control plane is one turn of trio's loop.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from natsfleet.shared.engine.long_steps import LongStep
from natsfleet.shared.engine.native import Watchdog, set_thread_name
from natsfleet.shared.process.control import ControlChannel
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import NOTHING, About, Logger
from natsfleet.shared.wire.quote import quote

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


class _TurnMarker(trio.abc.Instrument):
    """Tells the watchdog which task runs, and when a turn ends."""

    def __init__(self, watchdog: Watchdog) -> None:
        self._watchdog = watchdog

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        try:
            self._watchdog.begin_task(task.name)
        except UnicodeEncodeError:
            self._watchdog.begin_task(ascii(task.name))

    def before_io_wait(self, timeout: float) -> None:
        self._watchdog.end_turn()


class StallDetector:
    """Reports long steps. `count` passes one on to the metrics, and `find_stream` names the stream of a Raft group."""

    def __init__(
        self,
        log: Logger,
        channel: ControlChannel | None,
        *,
        count: Callable[[StepCount], None],
        find_stream: Callable[[int], About] = lambda group: NOTHING,
    ) -> None:
        self._log = log
        self._channel = channel
        self._count = count
        self._find_stream = find_stream
        self._limit = StepLogLimit()

    async def run(self, long_ns: int) -> None:
        """Watch the threads until cancelled. A step is long once it has used `long_ns` of CPU time."""
        watchdog, token = Watchdog(long_ns), trio.lowlevel.current_trio_token()
        marker = _TurnMarker(watchdog)
        threading.Thread(target=self._watch, args=(watchdog, token), name="watchdog", daemon=True).start()
        trio.lowlevel.add_instrument(marker)
        try:
            await trio.sleep_forever()
        finally:
            trio.lowlevel.remove_instrument(marker)
            watchdog.end_turn()
            watchdog.stop()

    def _watch(self, watchdog: Watchdog, token: trio.lowlevel.TrioToken) -> None:
        """Run on a thread of its own, because the control plane may be the one that is stalled."""
        set_thread_name("nf-watchdog")
        with suppress(trio.RunFinishedError):
            while steps := watchdog.wait():
                for step in steps:
                    self._report(step, token)

    def _report(self, step: LongStep, token: trio.lowlevel.TrioToken) -> None:
        token.run_sync_soon(self._count_guarded, count_step(step))
        if (omitted := self._limit.admit(step, now_ns=time.monotonic_ns())) is None:
            return
        about = NOTHING if step.group is None else self._find_stream(step.group)
        text = describe_step(step, about) + (f" ({omitted} more were not logged)" if omitted else "")
        if self._channel is None:
            self._log.warn(text, about)  # This writes directly to stderr.
        else:
            self._channel.send_log_from_thread("WRN", text, about)
            token.run_sync_soon(self._channel.flush)

    def _count_guarded(self, count: StepCount) -> None:
        """An exception in a callback of `run_sync_soon` would end the role."""
        try:
            self._count(count)
        except Exception as error:
            report_internal_error(self._log, "the stall detector", error)
