"""Keeps mirrors and sources connected to their origin streams.

Each has a hidden consumer on the origin, which delivers directly to the stream worker. This module is the slow path: it
creates the consumer, and recreates it after a sequence gap or a stall.
"""

from __future__ import annotations

import json
import random
from typing import Final

import trio

from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.schema.stream_config import StreamSource
from services.jetstream_node.sourcing.consumer_request import (
    ConsumerRequest,
    build_consumer_request,
    build_source_info,
    list_sources,
)
from services.jetstream_node.sourcing.identity import parse_identity_error
from services.jetstream_node.storage import commands, queries
from services.jetstream_node.storage.queries import SourceView
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.registry import Account, Stream
from services.jetstream_node.streams.staging import is_staged
from services.jetstream_node.transport.requester import Requester, generate_token
from services.shared.engine.streams import GROUP_BITS, SOURCED
from services.shared.wire.jetstream_errors import ErrorCode

REQUEST_TIMEOUT_S: Final = 30.0
FIRST_ATTEMPT_TIMEOUT_S: Final = 1.0
"""Timeout of the first attempt, doubled on each retry. An origin that is still starting may miss the request."""
STALL_TIMEOUT_S: Final = 10.0
GAP_DELAY_S: Final = 0.25
"""Delay before recreating the consumer after a gap, so that a full stream does not cause a busy loop."""
STALL_TIMEOUT_NS: Final = 10_000_000_000
BACKOFF_MIN_S: Final = 10.0
BACKOFF_MAX_S: Final = 120.0
_JITTER: Final = (0.9, 1.1)
_SOURCING_UNSUPPORTED: Final = (ErrorCode.INVALID_JSON, ErrorCode.API_LEVEL_REQUIRED)
"""Error codes returned by older servers that do not support sourcing consumers."""


class _Link:
    """Connection state of one mirror or source."""

    __slots__ = ("error", "gap", "identity", "scope", "supports_sourcing")

    def __init__(self) -> None:
        self.supports_sourcing = True
        self.identity = ""
        self.error: JsonObject | None = None
        self.gap = trio.Event()
        self.scope = trio.CancelScope()


class SourceLinks:
    """Runs one task for each mirror and source of the streams that this node leads."""

    def __init__(self, store: StreamStore, requester: Requester, *, domain: str) -> None:
        self._domain = domain
        self._store = store
        self._requester = requester
        self._links: dict[int, list[_Link]] = {}
        self._enabled = trio.Event()

    def enable(self) -> None:
        """Let links connect. Call this once the node serves API requests, because the origin is often a local stream."""
        self._enabled.set()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run links until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    def start(self, account: Account, stream: Stream) -> None:
        """Start or restart the links of a new or reconfigured stream."""
        self.stop(stream.group)
        sources = list_sources(stream.config)
        if not sources or is_staged(stream.config):
            return
        links = self._links[stream.group] = [_Link() for _ in sources]
        for index, source in enumerate(sources):
            self._nursery.start_soon(self._run_link, account, stream, index, source, links[index])

    def stop(self, group: int) -> None:
        """Cancel all links of a stream."""
        for link in self._links.pop(group, ()):
            link.scope.cancel()

    def on_gap(self, group: int, index: int) -> None:
        """Recreate a source's consumer because the stream missed a message."""
        for link in self._links.get(group, ())[index : index + 1]:
            link.gap.set()

    async def build_info(self, stream: Stream) -> JsonObject:
        """Return the `mirror` or `sources` field of stream info."""
        sources, links = list_sources(stream.config), self._links.get(stream.group)
        if not sources or links is None:
            return {}
        is_mirror = stream.config.mirror is not None
        states = (await self._store.query(stream.group, queries.Sources())).sources
        infos = [
            build_source_info(source, state, link.error, is_mirror=is_mirror)
            for source, state, link in zip(sources, states, links, strict=False)
        ]
        return {"mirror": infos[0]} if is_mirror else {"sources": infos}

    async def _run_link(self, account: Account, stream: Stream, index: int, source: StreamSource, link: _Link) -> None:
        retry_s = BACKOFF_MIN_S
        with link.scope:
            await self._enabled.wait()
            while True:
                try:
                    await self._consume(account, stream, index, source, link)
                    retry_s = BACKOFF_MIN_S
                except ApiError as error:
                    if link.supports_sourcing and error.err_code in _SOURCING_UNSUPPORTED:
                        link.supports_sourcing = False
                        continue
                    new_identity = parse_identity_error(error)
                    if new_identity not in ("", link.identity):
                        link.identity = new_identity
                        continue
                    link.error = error.to_json()
                    await trio.sleep(retry_s * random.uniform(*_JITTER))
                    retry_s = min(retry_s * 2, BACKOFF_MAX_S)

    async def _consume(self, account: Account, stream: Stream, index: int, source: StreamSource, link: _Link) -> None:
        """Create the consumer on the origin and return when it must be recreated."""
        state = await self._query_state(stream, index)
        link.identity = identity = link.identity or state.identity
        was_recreated = state.identity not in ("", identity)
        request = build_consumer_request(
            stream,
            source,
            last_seq=0 if was_recreated else state.seq,
            identity=identity,
            account=account.name,
            domain=self._domain,
            token=generate_token(),
            supports_sourcing=link.supports_sourcing,
        )
        link.gap = trio.Event()
        # Subscribe before sending the request: messages may arrive before the response.
        subscriptions = [(account.number, request.config.deliver_subject, "", stream.group << GROUP_BITS | SOURCED)]
        await self._store.execute(stream.group, commands.AttachSource(index, request.config.deliver_subject, identity))
        self._store.subscribe(subscriptions)
        try:
            await self._create_consumer(account, request)
            link.error = None
            is_active = True
            while is_active:
                with trio.move_on_after(STALL_TIMEOUT_S):
                    await link.gap.wait()
                    await trio.sleep(GAP_DELAY_S)
                    return
                is_active = 0 <= (await self._query_state(stream, index)).active < STALL_TIMEOUT_NS
        finally:
            self._store.unsubscribe(subscriptions)

    async def _query_state(self, stream: Stream, index: int) -> SourceView:
        return (await self._store.query(stream.group, queries.Sources())).sources[index]

    async def _create_consumer(self, account: Account, request: ConsumerRequest) -> None:
        body, responses, timeout_s = request.encode(), list[bytes](), FIRST_ATTEMPT_TIMEOUT_S
        deadline = trio.current_time() + REQUEST_TIMEOUT_S
        while not responses and (remaining_s := deadline - trio.current_time()) > 0:
            responses = await self._requester.request(
                account.number, request.subject, body, headers=request.headers, timeout_s=min(timeout_s, remaining_s)
            )
            timeout_s *= 2
        if not responses:
            raise ApiError(ErrorCode.UNAVAILABLE, "no response from the origin stream")
        if error := json.loads(responses[0]).get("error"):
            raise ApiError(error.get("err_code", 0), error.get("description", ""), code=error.get("code", 500))
