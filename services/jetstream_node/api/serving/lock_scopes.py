"""Chooses the lock of a mutation, so that consumers are created concurrently even if the subject names none."""

from __future__ import annotations

import itertools
from typing import Final

from services.jetstream_node.api.handlers import bodies
from services.jetstream_node.api.serving.api_call import ApiCall
from services.jetstream_node.api.serving.locks import WHOLE_STREAM
from services.jetstream_node.schema.decoding import decode
from services.jetstream_node.schema.errors import ApiError

_BODY_BYTES_MAX: Final = 4096
"""A larger body is not decoded twice. Its request locks the whole stream."""


class LockScopes:
    """A consumer that the server will name gets a scope of its own, which is no valid consumer name."""

    __slots__ = ("_numbers",)

    def __init__(self) -> None:
        self._numbers = itertools.count()

    def choose(self, call: ApiCall) -> str:
        """Return the name of the consumer to lock, or `WHOLE_STREAM`."""
        scope = call.endpoint.lock_scope(call.args)
        if scope or call.endpoint.pattern != "CONSUMER.CREATE.>" or len(call.event.payload) > _BODY_BYTES_MAX:
            return scope
        try:
            name = decode(call.event.payload, bodies.CreateConsumer, strict=False).config.name
        except ApiError:
            return WHOLE_STREAM
        return name or f".{next(self._numbers)}"
