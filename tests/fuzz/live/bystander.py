"""A client of another account, which must be served throughout the run."""

from __future__ import annotations

import json
import multiprocessing
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from tests.fuzz.live.connection import TIMEOUT_S, ClosedError, Connection
from tests.fuzz.live.node import Node, ThreadTimes, read_thread_times
from tests.fuzz.live.setups import BYSTANDER, NODE, Setup

PAUSE_S: Final = 0.05
SLOW_S: Final = 0.1
"""The times of the server's threads are sampled once a wait is this long."""
WAIT_MAX_S: Final = 1.0
LABEL_BYTES_MAX: Final = 100

_OWN_THREAD: Final = Path("/proc/thread-self")
_STREAM: Final = BYSTANDER.encode()
_OPERATIONS: Final = {
    "a core round trip": (b"", b"x"),
    "a JetStream publish": (_STREAM, b"x"),
    # The engine handles those two alone. These pass through the control planes.
    "a request to the router": (b"$SYS.REQ.USER.INFO", b""),
    "a JetStream API request": (b"$JS.API.STREAM.INFO." + _STREAM, b'{"subjects_filter":">"}'),
}


@dataclass(frozen=True, kw_only=True)
class Wait:
    """One wait. Meanwhile `busiest_thread` of the server ran for `running_s`.

    `queued_s` is the longest that the bystander or a thread of the server was ready without a CPU. If that is most of
    the wait, the machine has stalled and not the server.
    """

    operation: str = "nothing"
    seconds: float = 0.0
    during: str = ""
    busiest_thread: str = ""
    running_s: float = 0.0
    queued_s: float = 0.0

    def __str__(self) -> str:
        running = f"{self.busiest_thread} ran for {self.running_s:.2f} s, " if self.busiest_thread else ""
        causes = f"{running}a thread had no CPU for {self.queued_s:.2f} s"
        return f"{self.seconds:.3f} s for {self.operation} during {self.during} ({causes})"


@dataclass(kw_only=True)
class Waits:
    """The number of waits, the longest, and the one in which the server computed most."""

    count: int = 0
    longest: Wait = field(default_factory=Wait)
    busiest: Wait = field(default_factory=Wait)

    def add(self, wait: Wait) -> None:
        self.count += 1
        self.longest = max(self.longest, wait, key=lambda each: each.seconds)
        self.busiest = max(self.busiest, wait, key=lambda each: each.running_s)


class Bystander:
    """Runs in a process of its own. Unless `is_strict`, a long wait is a fault only if the server spent it computing."""

    def __init__(self, setup: Setup, node: Node, *, is_strict: bool) -> None:
        context = multiprocessing.get_context("fork")
        self._node = node
        self._is_strict = is_strict
        self._connection = Connection.client(setup.login(BYSTANDER))
        self._stopping = context.Event()
        self._label = context.Array("c", LABEL_BYTES_MAX, lock=False)
        self._reports, self._reporter = context.Pipe(duplex=False)
        self._process = context.Process(target=self._run, daemon=True)
        self._faults: list[str] = []
        self.client_id = self._connection.client_id
        self.waits = Waits()
        """Complete once the bystander has stopped."""

    def create_stream(self) -> bool:
        """Return whether the stream exists. JetStream may not be ready yet."""
        config = json.dumps({"name": BYSTANDER, "max_msgs": 100, "placement": {"tags": [NODE]}}).encode()
        response = self._connection.request(b"$JS.API.STREAM.CREATE." + _STREAM, config, within_s=5)
        return response is not None and b'"created"' in response.payload

    def __enter__(self) -> Bystander:
        self._process.start()
        self._reporter.close()
        self._connection.close()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._receive(within_s=2 * TIMEOUT_S)
        self._process.kill()
        self._process.join()
        if not self.waits.count:
            self._faults.append("the bystander has completed no operation")

    def label(self, activity: str) -> None:
        """Name what the fuzzer is doing, for the description of a wait."""
        self._label.value = activity.encode()[: LABEL_BYTES_MAX - 1]

    def take_faults(self) -> list[str]:
        self._receive(within_s=0)
        faults, self._faults = self._faults, []
        return faults

    def _receive(self, *, within_s: float) -> None:
        with suppress(EOFError):
            while self._reports.poll(within_s):
                if isinstance(report := self._reports.recv(), Waits):
                    self.waits = report
                else:
                    self._faults.append(report)

    # In the bystander's process.

    def _run(self) -> None:
        try:
            while not self._stopping.wait(PAUSE_S):
                for operation, (subject, payload) in _OPERATIONS.items():
                    self._perform(operation, subject or self._connection.inbox + b".echo", payload)
        except (ClosedError, OSError) as error:
            self._reporter.send(f"the bystander was disconnected: {error}")
        except Exception as error:
            self._reporter.send(f"the bystander failed: {error!r}")
        self._reporter.send(self.waits)

    def _perform(self, operation: str, subject: bytes, payload: bytes) -> None:
        connection, own, started = self._connection, read_thread_times(_OWN_THREAD), time.monotonic()
        reply = connection.start_request(subject, payload)
        awaited = subject if subject.startswith(connection.inbox) else reply
        before: dict[str, ThreadTimes] = {}
        if (response := connection.take(awaited, within_s=SLOW_S)) is None:
            before = self._node.thread_times()
            response = connection.take(awaited, within_s=TIMEOUT_S)
        wait = Wait(
            operation=operation,
            seconds=time.monotonic() - started,
            during=self._label.value.decode(),
            queued_s=read_thread_times(_OWN_THREAD).queued_s - own.queued_s,
        )
        wait = _add_server_times(wait, before, self._node.thread_times()) if before else wait
        self.waits.add(wait)
        if response is None or response.headers or b'"error"' in response.payload:
            self._reporter.send(f"the bystander got {response} after {wait}")
        elif (wait.seconds if self._is_strict else wait.running_s) >= WAIT_MAX_S:
            self._reporter.send(f"the bystander waited {wait}")


def _add_server_times(wait: Wait, before: dict[str, ThreadTimes], after: dict[str, ThreadTimes]) -> Wait:
    running = {name: after[name].running_s - before[name].running_s for name in before.keys() & after.keys()}
    queued = [after[name].queued_s - before[name].queued_s for name in running]
    busiest = max(running, key=running.__getitem__, default="")
    return replace(
        wait, busiest_thread=busiest, running_s=running.get(busiest, 0), queued_s=max([wait.queued_s, *queued])
    )
