"""`STREAM.EXPORT`: reads a stream page by page for `natsfleet backup`, without changing it.

See `docs/design/operations.md#backups`.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec
import trio

from services.jetstream_node.api.handlers.request import Binary, Request
from services.jetstream_node.backup.consumer_reader import encode_export, read_saved_consumers
from services.jetstream_node.schema.errors import ApiError, invalid_json
from services.jetstream_node.storage.worker_client import WorkerClient
from services.jetstream_node.streams.registry import Stream
from services.shared.backup.reader import BATCH_BYTES
from services.shared.backup.requests import ExportRequest, Piece
from services.shared.engine import queries
from services.shared.engine.operations import Archive, ConfirmLeadership
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import encode_json
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json

SEQUENCES_PER_PAGE: Final = 1 << 17
CHECKSUM_READ_BYTES: Final = 256 << 10
CHECKSUM_READS_MAX: Final = 16
PIECE_OVERHEAD_BYTES: Final = 128
HELD_MAX: Final = 16
"""The responses of one account that may be partly fetched. A further one displaces the oldest."""
HELD_S: Final = 60.0


class _Page(NamedTuple):
    data: bytes
    next_seq: int = 0


class _Held(NamedTuple):
    group: int
    page: _Page
    deadline: float


class ExportHandler:
    """Keeps no state between requests, except for a response that exceeds `max_payload`."""

    def __init__(self, store: WorkerClient, *, max_payload: Callable[[], int]) -> None:
        self._store = store
        self._max_payload = max_payload
        self._held: defaultdict[str, dict[int, _Held]] = defaultdict(dict)
        self._last_token = 0

    async def handle(self, request: Request) -> Binary:
        """Return the requested piece of a page."""
        stream = request.stream()
        request.read_scope.check_unrestricted("a backup")
        try:
            params = decode_json(request.body, ExportRequest)
        except InvalidJsonError as error:
            raise invalid_json(str(error)) from None
        if params.created not in ("", stream.created):
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        held, token = self._held[request.account.name], params.token
        if not token:
            page = await self._read(stream, params)
            token = self._last_token = max(self._last_token + 1, request.now_ns)
        elif (found := held.pop(token, None)) is not None and found.group == stream.group:
            page = found.page
        else:
            raise ApiError(ErrorCode.UNAVAILABLE, "the rest of the response is gone; request it again")
        end = params.offset + max(min(self._max_payload(), params.max_payload) - PIECE_OVERHEAD_BYTES, 1)
        if end < len(page.data):
            held[token] = _Held(stream.group, page, trio.current_time() + HELD_S)
        while held and (len(held) > HELD_MAX or next(iter(held.values())).deadline < trio.current_time()):
            del held[next(iter(held))]
        piece = Piece(token, len(page.data), page.next_seq, page.data[params.offset : end])
        return Binary(msgspec.msgpack.encode(piece))

    async def _read(self, stream: Stream, params: ExportRequest) -> _Page:
        store, group = self._store, stream.group
        if len(stream.assignment.hosts) > 1:
            await store.operate(ConfirmLeadership(group))  # a deposed leader would miss messages and deletions
        if params.view == "messages":
            chunk = await store.operate(Archive(group, params.first, params.last, BATCH_BYTES))
            return _Page(chunk.data, chunk.next_seq)
        if params.view == "checksum":
            crc, next_seq = params.crc, params.first
            for _ in range(CHECKSUM_READS_MAX):
                chunk = await store.operate(Archive(group, next_seq, params.last, CHECKSUM_READ_BYTES))
                crc, next_seq = zlib.crc32(chunk.data, crc), chunk.next_seq
                if not next_seq:
                    break
            return _Page(b"%d" % crc, next_seq)
        if params.view == "sequences":
            return _Page(await store.query(group, queries.Sequences(params.first, params.last, SEQUENCES_PER_PAGE)))
        head: dict[str, object] = {"config": stream.encoded_config, "created": stream.created}
        # Positions come first, so that none is ahead of the state.
        saved = await read_saved_consumers(store, group) if params.view == "consumers" else None
        if saved is not None:
            head["sources"] = {str(each.index): each.seq for each in await store.query(group, queries.Sources())}
        head["state"] = (await store.query(group, queries.InfoRequest())).state
        return _Page(encode_json(head) if saved is None else await encode_export(encode_json(head), saved))
