"""Ordering of mutations. Changes to a stream are serialized; changes to different consumers run concurrently."""

from __future__ import annotations

import itertools
from typing import Final, TypeAlias

import trio

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall
from natsfleet.jetstream_node.schema.decoding import decode
from natsfleet.jetstream_node.schema.errors import ApiError

WHOLE_STREAM: Final = ""
"""The lock scope that covers a stream and all its consumers."""

_BODY_BYTES_MAX: Final = 4096
"""A larger body is not decoded twice. Its request locks the whole stream."""

StreamKey: TypeAlias = tuple[int, str]
"""Account ID and stream name."""


class StreamLock:
    """Waits for all earlier conflicting locks on entry, and releases on exit."""

    __slots__ = ("_is_released", "_predecessors", "_released", "_scope", "_stream", "_table")

    def __init__(self, table: _LatestLocks, stream: StreamKey, scope: str, predecessors: list[StreamLock]) -> None:
        self._table = table
        self._stream = stream
        self._scope = scope
        self._predecessors = predecessors
        self._is_released = False
        self._released: trio.Event | None = None

    @property
    def is_held(self) -> bool:
        """Whether no earlier lock conflicts. The owner may then call `release` in place of entering."""
        return not self._predecessors

    async def __aenter__(self) -> None:
        while self._predecessors:
            earlier = self._predecessors.pop()
            if not earlier._is_released:
                if earlier._released is None:
                    earlier._released = trio.Event()
                await earlier._released.wait()

    async def __aexit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        self._is_released = True
        if self._released is not None:
            self._released.set()
        latest = self._table.get(self._stream)
        if latest is not None and latest.get(self._scope) is self:
            del latest[self._scope]
            if not latest:
                del self._table[self._stream]


_LatestLocks: TypeAlias = dict[StreamKey, dict[str, StreamLock]]


class StreamLocks:
    """FIFO locks for streams and their consumers."""

    def __init__(self) -> None:
        self._latest: _LatestLocks = {}

    def enqueue(self, stream: StreamKey, scope: str) -> StreamLock:
        """Queue for the lock on one consumer or on `WHOLE_STREAM`. Enter the result to acquire it."""
        latest = self._latest.setdefault(stream, {})
        if scope == WHOLE_STREAM:
            predecessors = list(latest.values())
            latest.clear()
        else:
            predecessors = [latest[name] for name in (WHOLE_STREAM, scope) if name in latest]
        lock = latest[scope] = StreamLock(self._latest, stream, scope, predecessors)
        return lock


class LockScopes:
    """Chooses the lock of a mutation, so that consumers are created concurrently even if the subject names none.

    A consumer that the server will name gets a scope of its own, which is no valid consumer name.
    """

    def __init__(self) -> None:
        self._numbers = itertools.count()

    def choose(self, call: ApiCall) -> str:
        """Return the name of the consumer to lock, or `WHOLE_STREAM`."""
        scope = call.endpoint.consumer_in(call.args)
        if scope or not call.endpoint.body_names_consumer or len(call.event.payload) > _BODY_BYTES_MAX:
            return scope
        try:
            name = decode(call.event.payload, bodies.CreateConsumer, strict=False).config.name
        except ApiError:
            return WHOLE_STREAM
        return name or f".{next(self._numbers)}"
