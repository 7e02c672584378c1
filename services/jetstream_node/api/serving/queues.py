"""Bounded queues of API requests, which share the control plane fairly between accounts."""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import trio

from natsfleet.jetstream_node.streams.advisories import Advisory
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.telemetry.log import About, Logger

T = TypeVar("T")

TASKS_PER_TURN: Final = 8
TURN_NS: Final = 500_000
"""Time for which one queue may answer requests before the event loop runs other work."""
QUEUE_BYTES_MAX: Final = 64 << 20
REPORT_INTERVAL_S: Final = 1.0


class RequestQueue(Generic[T]):
    """One account's unanswered requests of one kind.

    Each queue starts a few requests per turn of the event loop, so a long queue does not delay the others. The number
    of started requests has no limit of its own: those that wait for a leader must not block those of other streams.

    `start` returns whether it started a task. `end_turn` is called after the waiting requests of one turn.
    """

    def __init__(self, nursery: trio.Nursery, start: Callable[[T], bool], end_turn: Callable[[], None]) -> None:
        self._nursery = nursery
        self._start = start
        self._end_turn = end_turn
        self._waiting: deque[T] = deque()
        self._is_draining = False
        self._count = 0
        self._bytes = 0
        self._tasks = 0
        self._busy_ns = 0

    def __len__(self) -> int:
        return self._count

    def offer(self, request: T, *, size_bytes: int, limit: int) -> bool:
        """Add a request, or return False if the queue is full. Requests start in the order of their arrival."""
        if self._count >= limit or self._bytes >= QUEUE_BYTES_MAX:
            return False
        self._tasks = min(self._tasks, self._count)
        self._count += 1
        self._bytes += size_bytes
        self.schedule(request)
        return True

    def schedule(self, request: T) -> None:
        """Start a request that `offer` has accepted, now or in a later turn."""
        if not self._is_draining and self._has_budget():
            self._run(request)
            return
        self._waiting.append(request)
        if not self._is_draining:
            self._is_draining = True
            self._nursery.start_soon(self._drain)

    def renew_budget(self) -> None:
        """Call at the end of a turn. Otherwise its time would count against the next, and delay a lone request."""
        if not self._is_draining:
            self._busy_ns = 0

    def finish(self, *, size_bytes: int) -> None:
        """Release the space of a request that has been handled."""
        self._count -= 1
        self._bytes -= size_bytes

    def _has_budget(self) -> bool:
        return self._tasks < TASKS_PER_TURN and self._busy_ns < TURN_NS

    def _run(self, request: T) -> None:
        started_ns = time.perf_counter_ns()
        if self._start(request):
            self._tasks += 1
        else:
            self._busy_ns += time.perf_counter_ns() - started_ns

    async def _drain(self) -> None:
        while True:
            self._tasks = self._busy_ns = 0
            while self._waiting and self._has_budget():
                self._run(self._waiting.popleft())
            self._end_turn()
            if not self._waiting:
                self._is_draining = False
                return
            await trio.lowlevel.checkpoint()


class OverloadReporter:
    """Reports unserved requests in the log and in an advisory, at most once per interval."""

    def __init__(self, publisher: Publisher, log: Logger, *, server: str) -> None:
        self._publisher = publisher
        self._log = log
        self._server = server
        self._rejected: Counter[str] = Counter()
        self._dropped = 0
        self._changed = trio.Event()

    def on_rejected(self, account: str, count: int = 1) -> None:
        """Record requests that found their queue full."""
        self._rejected[account] += count
        self._changed.set()

    def on_dropped(self, total: int) -> None:
        """Record how many messages the engine has dropped since its start, before they could reach a queue."""
        if total > self._dropped:
            self._dropped = total
            self._changed.set()

    async def run(self) -> None:
        """Report until cancelled."""
        reported = 0
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            dropped, reported = self._dropped - reported, self._dropped
            for account, count in self._rejected.items():
                self._log.warn(
                    f"JetStream API queue limit reached, rejected {count} requests of account {account}", About(account)
                )
            if dropped:
                self._log.warn(f"JetStream API dropped {dropped} requests that arrived too fast to be rejected")
            if self._publisher.system is not None:
                advisory = Advisory(
                    subject="$JS.EVENT.ADVISORY.API.LIMIT_REACHED",
                    kind="api_limit_reached",
                    payload={"server": self._server, "dropped": self._rejected.total() + dropped},
                )
                self._publisher.advise(self._publisher.system, advisory)
            self._rejected.clear()
            await trio.sleep(REPORT_INTERVAL_S)
