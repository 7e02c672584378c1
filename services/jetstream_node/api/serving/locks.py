"""Ordering of mutations. Changes to a stream are serialized; changes to different consumers run concurrently."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final, TypeAlias

import trio

from services.jetstream_node.api.handlers import bodies
from services.jetstream_node.api.serving.dispatcher import ApiCall
from services.jetstream_node.schema.decoding import decode
from services.jetstream_node.schema.errors import ApiError

WHOLE_STREAM: Final = ""
"""The lock scope that covers a stream and all its consumers."""

_BODY_BYTES_MAX: Final = 4096
"""A larger body is not decoded twice. Its request locks the whole stream."""

StreamKey: TypeAlias = tuple[int, str]
"""Account ID and stream name."""
StreamLock: TypeAlias = AbstractAsyncContextManager[None]
"""Waits for all earlier conflicting locks on entry, and releases on exit."""


class StreamLocks:
    """FIFO locks for streams and their consumers."""

    def __init__(self) -> None:
        self._latest: dict[StreamKey, dict[str, trio.Event]] = {}

    def enqueue(self, stream: StreamKey, scope: str) -> StreamLock:
        """Queue for the lock on one consumer or on `WHOLE_STREAM`. Enter the result to acquire it."""
        latest = self._latest.setdefault(stream, {})
        predecessors = (
            list(latest.values())
            if scope == WHOLE_STREAM
            else [latest[name] for name in (WHOLE_STREAM, scope) if name in latest]
        )
        if scope == WHOLE_STREAM:
            latest.clear()
        done = latest[scope] = trio.Event()
        return self._hold(stream, scope, predecessors, done)

    @asynccontextmanager
    async def _hold(
        self, stream: StreamKey, scope: str, predecessors: Iterable[trio.Event], done: trio.Event
    ) -> AsyncIterator[None]:
        for event in predecessors:
            await event.wait()
        try:
            yield
        finally:
            done.set()
            latest = self._latest.get(stream, {})
            if latest.get(scope) is done:
                del latest[scope]
                if not latest:
                    del self._latest[stream]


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
