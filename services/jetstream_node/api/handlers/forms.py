"""The three forms of an API handler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

from msgspec import Struct

from services.jetstream_node.api.handlers.request import Request
from services.jetstream_node.schema.fields import JsonObject

Payload: TypeAlias = JsonObject | bytes
"""The fields of a response except `type`. Bytes are a JSON object in the format of `encode_json`."""

AsyncHandler: TypeAlias = Callable[[Request], Awaitable[Payload]]
"""An `async def` function. Each request runs in its own task."""

SyncHandler: TypeAlias = Callable[[Request], Payload]
"""A plain function. It needs no task unless the request must wait for a leader."""


class BatchHandler(Struct, frozen=True):
    """Waits once for all requests that one account made to the endpoint at the same time.

    `prepare` starts after the last of them has arrived, and returns the function that answers each.
    """

    prepare: Callable[[Sequence[Request]], Awaitable[SyncHandler]]


Handler: TypeAlias = AsyncHandler | SyncHandler | BatchHandler
