"""`STREAM.EXPORT`: reads a stream page by page for `natsfleet backup`, without changing it.

See `docs/design/operations.md#backups`.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, NoReturn

import msgspec
import trio

from natsfleet.jetstream_node.api.handlers.request import Binary, Request
from natsfleet.jetstream_node.backup.captures import Capture, confirm_leadership, take_capture
from natsfleet.jetstream_node.backup.consumers import add_saved_consumers
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_json
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.backup.reader import BATCH_BYTES
from natsfleet.shared.backup.requests import ExportRequest, Piece
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import Archive, ArchiveChunk, ReleaseCapture, TierStatuses
from natsfleet.shared.system.causes import TIER_UNREADABLE
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

SEQUENCES_PER_PAGE: Final = 1 << 17
CHECKSUM_READ_BYTES: Final = 256 << 10
CHECKSUM_READS_MAX: Final = 16
PIECE_OVERHEAD_BYTES: Final = 128
HELD_MAX: Final = 16
"""The responses of one account that may be partly fetched. A further one displaces the oldest."""
HELD_S: Final = 60.0
TIER_WAIT_S: Final = 4.0
"""How long a read waits for a tier. The worker would wait for longer than a client does."""


class _Page(NamedTuple):
    data: bytes
    next_seq: int = 0


class _Held(NamedTuple):
    group: int
    page: _Page
    deadline: float


class ExportHandler:
    """Keeps a response that exceeds `max_payload` between requests. The stream worker keeps the captures."""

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
        match params.view:
            case "capture":
                capture = await take_capture(self._store, stream, with_consumers=params.with_consumers)
                return _Page(await _encode_head(stream, capture, capture_id=capture.id))
            case "consumers":
                capture = await take_capture(self._store, stream, with_consumers=True)
                try:
                    return _Page(await _encode_head(stream, capture, capture_id=0))
                finally:
                    capture.release()
            case "captured_messages":
                return await self._read_messages(stream, params, capture=params.capture)
            case "captured_sequences":
                return await self._list_sequences(stream, params, capture=params.capture)
            case "release":
                await self._store.operate(ReleaseCapture(stream.group, params.capture))
                return _Page(b"")
            case _:
                return await self._read_present(stream, params)

    async def _read_present(self, stream: Stream, params: ExportRequest) -> _Page:
        await confirm_leadership(self._store, stream)
        if params.view == "messages":
            return await self._read_messages(stream, params, capture=None)
        if params.view == "sequences":
            return await self._list_sequences(stream, params, capture=None)
        if params.view == "checksum":
            return await self._compute_checksum(stream, params)
        state = (await self._store.query(stream.group, queries.InfoRequest())).state
        return _Page(encode_json({"config": stream.encoded_config, "created": stream.created, "state": state}))

    async def _read_messages(self, stream: Stream, params: ExportRequest, *, capture: int | None) -> _Page:
        read = Archive(stream.group, params.first, params.last, BATCH_BYTES, capture, params.passed_seq)
        chunk = await self._read_chunk(read)
        return _Page(chunk.data, chunk.next_seq)

    async def _read_chunk(self, read: Archive) -> ArchiveChunk:
        """Read for as long as the disk needs, but raise ApiError with the cause if the tier holds the read up."""
        outcomes = list[ArchiveChunk | ApiError]()

        async def finish_with(step: Callable[[Archive], Awaitable[ArchiveChunk]]) -> None:
            try:
                outcomes.append(await step(read))
            except ApiError as error:
                outcomes.append(error)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(finish_with, self._watch_tier)
            await finish_with(self._store.operate)
        if isinstance(outcomes[0], ApiError):
            raise outcomes[0]
        return outcomes[0]

    async def _watch_tier(self, read: Archive) -> NoReturn:
        while True:
            await trio.sleep(TIER_WAIT_S)
            view = (await self._store.operate(TierStatuses())).get(read.group)
            if view is not None and read.first <= view.uploaded_seq:
                cause = view.fetch_error or "it has not answered yet"
                raise ApiError(ErrorCode.STORE_FAILED, f"{TIER_UNREADABLE}: {cause}")

    async def _list_sequences(self, stream: Stream, params: ExportRequest, *, capture: int | None) -> _Page:
        query = queries.Sequences(params.first, params.last, SEQUENCES_PER_PAGE, capture)
        return _Page(await self._store.query(stream.group, query))

    async def _compute_checksum(self, stream: Stream, params: ExportRequest) -> _Page:
        crc, next_seq = params.crc, params.first
        for _ in range(CHECKSUM_READS_MAX):
            read = Archive(stream.group, next_seq, params.last, CHECKSUM_READ_BYTES, capture=None, passed_seq=0)
            chunk = await self._read_chunk(read)
            crc, next_seq = zlib.crc32(chunk.data, crc), chunk.next_seq
            if not next_seq:
                break
        return _Page(b"%d" % crc, next_seq)


async def _encode_head(stream: Stream, capture: Capture, *, capture_id: int) -> bytes:
    """Encode all of a capture except its messages."""
    saved, captured = await capture.take_consumers(), capture.stream

    def encode() -> bytes:
        head = {
            "config": capture.config,
            "created": stream.created,
            "state": captured.view.state,
            "sources": {str(index): seq for index, seq in enumerate(captured.source_seqs)},
            "dead_letters": captured.dead_letters,
            "history": captured.history,
            "supplements": captured.supplements,
            "capture": capture_id,
        }
        return add_saved_consumers(encode_json(head), saved)

    return await trio.to_thread.run_sync(encode)
