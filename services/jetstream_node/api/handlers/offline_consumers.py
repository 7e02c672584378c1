"""Answers `CONSUMER.*` requests from the meta state, while all hosts of the stream are offline.

The record may lack a consumer, so a name that is not in it gets the offline error, and not "consumer not found".
For the same reason, a listing has that error too.
"""

from __future__ import annotations

from typing import NoReturn

from msgspec import UNSET
from msgspec.structs import astuple

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.handlers.responses import (
    LIST_PAGE,
    NAMES_PAGE,
    ConsumerPage,
    IncompletePageError,
    Success,
    paginate,
)
from natsfleet.jetstream_node.consumers.records import is_recorded
from natsfleet.jetstream_node.meta.entries import ConsumerRecord, DeleteConsumer
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.decoding import decode_optional, is_empty
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.wire.jetstream_errors import ErrorCode


class OfflineConsumerHandlers:
    """Runs on the meta leader."""

    def __init__(self, meta: MetaStore, rpc: PeerRpc, settings: NodeSettings) -> None:
        self._meta = meta
        self._rpc = rpc
        self._settings = settings

    async def names(self, request: Request) -> NoReturn:
        """Fail with a page of the recorded names."""
        paging, names = paginate(sorted(self._record(request)), self._offset(request), limit=NAMES_PAGE)
        raise IncompletePageError(ErrorCode.STREAM_OFFLINE, page=ConsumerPage(*astuple(paging), consumers=names))

    async def list(self, request: Request) -> NoReturn:
        """Fail with a page that has no infos, and names the consumers as missing."""
        paging, names = paginate(sorted(self._record(request)), self._offset(request), limit=LIST_PAGE)
        page = ConsumerPage(*astuple(paging), consumers=[], missing=names or UNSET)
        raise IncompletePageError(ErrorCode.STREAM_OFFLINE, page=page)

    async def info(self, request: Request) -> NoReturn:
        """Say that the consumer is offline, unless it has been deleted."""
        self._check_not_deleted(request)
        raise ApiError(ErrorCode.CONSUMER_OFFLINE)

    async def delete(self, request: Request) -> Success:
        """Note the deletion, which the stream's next leader executes."""
        self._check_not_deleted(request)
        name = request.args[1]
        if (created := self._record(request).get(name)) is None:
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        stream = request.stream()
        await self._rpc.check_reachable(stream.assignment)
        if await self._meta.commit(DeleteConsumer(stream.group, name, created)) is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        return Success()

    def _offset(self, request: Request) -> int:
        return decode_optional(request.body, bodies.ConsumerList, strict=self._settings.options.strict).offset

    def _record(self, request: Request) -> ConsumerRecord:
        assignment = request.stream().assignment
        if assignment.has_unrecorded_consumers or not is_recorded(self._meta.machine, assignment):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        return assignment.list_consumers()

    def _check_not_deleted(self, request: Request) -> None:
        if not is_empty(request.body):
            raise ApiError(ErrorCode.EMPTY_REQUEST_EXPECTED)
        assignment, name = request.stream().assignment, request.args[1]
        if assignment.has_deleted(name, assignment.consumers.get(name, "")):
            raise ApiError(ErrorCode.CONSUMER_NOT_FOUND)
