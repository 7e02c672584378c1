"""`STREAM.IMPORT`: loads messages and consumer positions into a staged stream (ADR-0029)."""

from __future__ import annotations

from typing import Annotated, NamedTuple, TypeVar

import msgspec

from services.jetstream_node.api.handlers.request import Request
from services.jetstream_node.api.handlers.responses import Empty
from services.jetstream_node.backup.consumers import ConsumerState, build_position_step
from services.jetstream_node.backup.loader import check_batch_size, load_batch
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.staging import is_staged
from services.shared.engine import queries
from services.shared.engine.commands import EndBatch, LoadResult, SequenceRange, SourcePosition
from services.shared.wire.jetstream_errors import ErrorCode


class RemovedRange(NamedTuple):
    """Stream sequences from `first` to `last`, inclusive."""

    first: int
    last: int


class ImportBatch(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Applied in the order of its fields. `entries` are messages in archive encoding.

    `sources` has origin sequences by a source's index. They advance the positions that the messages have set.
    """

    entries: bytes = b""
    remove: list[RemovedRange] = []
    consumers: dict[str, ConsumerState] = {}
    sources: dict[int, Annotated[int, msgspec.Meta(ge=0)]] = {}


class Fragment(msgspec.Struct, frozen=True):
    """The body of a request: part of an encoded `ImportBatch`, which may exceed `max_payload`. Both are MessagePack."""

    offset: int
    total: int
    data: bytes


_Message = TypeVar("_Message", ImportBatch, Fragment)


def decode_import(data: bytes | bytearray, kind: type[_Message]) -> _Message:
    """Decode MessagePack, or raise ApiError. The decoder skips an unknown field by recursion."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (ValueError, RecursionError) as error:
        raise ApiError(ErrorCode.BAD_REQUEST, f"invalid import request: {error}") from None


class ImportHandler:
    """Holds at most one incomplete batch per account."""

    def __init__(self, store: StreamStore, *, max_payload: int) -> None:
        self._max_payload = max_payload
        self._store = store
        self._buffers: dict[str, dict[int, bytearray]] = {}

    async def handle(self, request: Request) -> LoadResult | Empty:
        """Buffer a fragment. After the last one, apply the batch and return the stream's totals."""
        stream = request.stream()
        if not is_staged(stream.config):
            raise ApiError(ErrorCode.BAD_REQUEST, "only a stream that was created for a migration accepts imports")
        encoded = self._reassemble(request, decode_import(request.body, Fragment))
        if encoded is None:
            return Empty()
        batch = decode_import(encoded, ImportBatch)
        loaded = await load_batch(self._store, stream, batch.entries, [SequenceRange(*each) for each in batch.remove])
        for name, state in batch.consumers.items():
            await self._store.execute(stream.group, build_position_step(name, state).to_command())
        if batch.sources:
            views = await self._store.query(stream.group, queries.Sources())
            behind = [view.index for view in views if view.seq < batch.sources.get(view.index, 0)]
            positions = [SourcePosition(index, batch.sources[index]) for index in behind]
            await self._store.execute(stream.group, EndBatch([], positions))
        return loaded

    def _reassemble(self, request: Request, fragment: Fragment) -> bytearray | None:
        account, group = request.account.name, request.stream().group
        check_batch_size(fragment.total, max_payload=self._max_payload)
        buffer = self._buffers.pop(account, {}).get(group, bytearray()) if fragment.offset else bytearray()
        if len(buffer) != fragment.offset:
            raise ApiError(ErrorCode.UNAVAILABLE, "earlier fragments of the batch are missing; send it again")
        buffer += fragment.data
        if len(buffer) >= fragment.total:
            return buffer
        self._buffers[account] = {group: buffer}
        return None
