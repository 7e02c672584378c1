"""Judges an object store by the outcomes of this node's requests. Times are seconds on one monotonic clock."""

from __future__ import annotations

import itertools
from typing import Final, Literal, NamedTuple, TypeAlias

from natsfleet.shared.object_storage.storage import StorageError

RequestKind: TypeAlias = Literal["get", "put", "delete", "list"]
TroubleKind: TypeAlias = Literal["down", "throttled", "slow"]

FAILURES_MIN: Final = 3
"""So many failures in a row mean that the store is down."""
MEMORY_S: Final = 60.0
"""How long a failure, a throttled request or a slow one counts."""
SLOW_S: Final = 5.0
SLOW_BYTES_PER_S: Final = 1 << 20
"""A request is slow if it takes `SLOW_S` longer than its bytes need at this rate."""


class Trouble(NamedTuple):
    """So many `requests` have had this outcome, the first at `since_s`. `text` describes the last."""

    kind: TroubleKind
    text: str
    since_s: float
    last_s: float
    requests: int = 1
    is_lasting: bool = False


class _Running(NamedTuple):
    kind: RequestKind
    started_s: float
    slow_s: float


class TierHealth:
    """Failures count for each kind of request, because a store may refuse only one kind."""

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._running: dict[int, _Running] = {}
        self._failing: dict[RequestKind, Trouble] = {}
        self._throttled: Trouble | None = None
        self._slow: Trouble | None = None

    def begin(self, kind: RequestKind, *, size: int, now_s: float) -> int:
        """Return the number with which the request must be ended."""
        number = next(self._numbers)
        self._running[number] = _Running(kind, now_s, slow_s=now_s + SLOW_S + size / SLOW_BYTES_PER_S)
        return number

    def abandon(self, number: int) -> None:
        self._running.pop(number, None)

    def succeed(self, number: int, *, now_s: float) -> None:
        request = self._running.pop(number)
        for kind, trouble in list(self._failing.items()):
            if kind == request.kind or not trouble.is_lasting:
                del self._failing[kind]
        if now_s > request.slow_s:
            text = f"a {request.kind} took {now_s - request.started_s:.0f} s"
            self._slow = _extend(self._slow, Trouble("slow", text, now_s, now_s))

    def fail(self, number: int, error: StorageError, *, now_s: float) -> None:
        request = self._running.pop(number)
        text = f"a {request.kind} failed: {error}"
        if error.failure == "throttled":
            self._throttled = _extend(self._throttled, Trouble("throttled", text, now_s, now_s))
            return
        trouble = Trouble("down", text, now_s, now_s, is_lasting=error.failure == "lasting")
        self._failing[request.kind] = _extend(self._failing.get(request.kind), trouble)

    def find_trouble(self, now_s: float) -> Trouble | None:
        """Return the worst trouble that the store has now."""
        failing = [each for each in self._failing.values() if each.requests >= FAILURES_MIN]
        for trouble in (*failing, self._throttled, self._slow):
            if trouble is not None and now_s - trouble.last_s < MEMORY_S:
                return trouble
        for request in self._running.values():
            if now_s > request.slow_s:
                text = f"a {request.kind} has been running for {now_s - request.started_s:.0f} s"
                return Trouble("slow", text, request.slow_s, now_s)
        return None


def _extend(earlier: Trouble | None, latest: Trouble) -> Trouble:
    """A request can take longer than `MEMORY_S` to fail, so a series ends only after several times as long."""
    if earlier is None or latest.last_s - earlier.last_s > FAILURES_MIN * MEMORY_S:
        return latest
    return latest._replace(since_s=earlier.since_s, requests=earlier.requests + 1)
