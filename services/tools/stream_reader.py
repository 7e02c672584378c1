"""Reads one stream through `STREAM.EXPORT`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from natsfleet.shared.backup.consumers import SavedConsumer
from natsfleet.shared.backup.requests import ExportRequest, Piece, View
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream, retry
from natsfleet.shared.engine.native import SequenceSet
from natsfleet.shared.engine.queries import LetterBackup, StreamState
from natsfleet.shared.system.causes import TIER_UNREADABLE
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode

CHUNK_BYTES: Final = 8 << 20
_OLD_LEADER: Final = (
    "its leader has release 1.2.0, which cannot hold a stream at one position; "
    "finish the upgrade, or use `natsfleet backup` of that release"
)


class Head(msgspec.Struct, frozen=True):
    """A stream without its messages. All fields are from one position of its log."""

    config: JsonObject
    created: str
    state: StreamState
    consumers: dict[str, SavedConsumer] = {}
    sources: dict[int, int] = {}
    dead_letters: list[LetterBackup] = []
    history: bytes = b""
    supplements: list[bytes] = []
    capture: int = 0


class Page(NamedTuple):
    """`next_seq` is 0 if the stream had no further message in the range at the moment of the read."""

    data: bytes
    next_seq: int


class StreamReader:
    """Follows the stream that `begin` finds. Once that is deleted, every read raises ApiError with STREAM_NOT_FOUND."""

    def __init__(self, js: JetStream, name: str) -> None:
        self._js = js
        self._subject = f"{js.prefix}STREAM.EXPORT.{name}"
        self._created = ""
        self._capture = 0
        self.received_bytes = 0

    async def begin(self, *, consumers: bool = False) -> Head:
        """Return the head of the stream that has the name now."""
        self._created = ""
        head = await self.head(consumers=consumers)
        self._created = head.created
        return head

    async def head(self, *, consumers: bool = False) -> Head:
        page = await self._fetch(ExportRequest(view="consumers" if consumers else "state"))
        return self._js.decode(page.data, Head)

    @asynccontextmanager
    async def capture(self, *, consumers: bool) -> AsyncIterator[Head]:
        """Within the block, `sequences`, `page` and `chunks` read the stream as it was at the start.

        They raise ApiError with SNAPSHOT_FAILED if the server has given that up. After an error, it does so by itself.
        """
        head = self._js.decode((await self._fetch(ExportRequest(view="capture", with_consumers=consumers))).data, Head)
        self._capture = head.capture
        try:
            yield head
            with suppress(ApiError):  # everything has been read
                await self._fetch(ExportRequest(view="release"))
        finally:
            self._capture = 0

    async def sequences(self, state: StreamState, *, last: int) -> SequenceSet:
        """Return the sequences up to `last` that the stream holds, as of `state` or later."""
        found, last = SequenceSet(), min(last, state.last_seq)
        if state.messages and not state.num_deleted:
            found.add_range(state.first_seq, last)
        view: View = "captured_sequences" if self._capture else "sequences"
        while state.num_deleted and found.last() < last:
            page = await self._fetch(ExportRequest(view=view, first=found.last() + 1, last=last))
            if not page.data:
                break
            found.add_encoded(page.data)
        return found

    async def page(self, first: int, last: int, *, passed_seq: int = 0) -> Page:
        """Return the first messages of a range. Those before `passed_seq` are not needed any more."""
        view: View = "captured_messages" if self._capture else "messages"
        return await self._fetch(ExportRequest(view=view, first=first, last=last, passed_seq=passed_seq))

    async def checksum(self, first: int, last: int) -> int:
        """Have the server read the messages of a range, and return the CRC-32 of their entries."""
        crc = 0
        while 0 < first <= last:
            data, first = await self._fetch(ExportRequest(view="checksum", first=first, last=last, crc=crc))
            crc = self._js.decode(data, int)
        return crc

    async def chunks(self, first: int, last: int) -> AsyncIterator[bytes]:
        """Yield the messages of a range, about `CHUNK_BYTES` at a time. A capture gives up the earlier ones."""
        parts: list[bytes] = []
        while 0 < first <= last:
            data, first = await self.page(first, last, passed_seq=first)
            parts += [data] if data else []
            if parts and (not first or sum(map(len, parts)) >= CHUNK_BYTES):
                yield b"".join(parts)
                parts = []

    async def _request(self, body: bytes) -> bytes:
        """An outage of the stream's tier may end, so it gets the error code for which a request is repeated."""
        try:
            return await self._js.request(self._subject, body, is_binary=True)
        except ApiError as error:
            if error.rejection is not None and error.rejection.description.startswith(TIER_UNREADABLE):
                raise ApiError(str(error), ErrorCode.UNAVAILABLE, rejection=error.rejection) from None
            raise

    async def _fetch(self, request: ExportRequest) -> Page:
        js = self._js
        request = replace(request, created=self._created, capture=self._capture, max_payload=js.client.info.max_payload)

        async def fetch() -> Page:
            data, token = bytearray(), 0
            while True:
                body = msgspec.json.encode(replace(request, token=token, offset=len(data)))
                response = await self._request(body)
                self.received_bytes += len(response)
                try:
                    piece = msgspec.msgpack.decode(response, type=Piece)
                except msgspec.DecodeError as error:
                    raise CommandError(f"the response on {self._subject} is not from JetStream: {error}") from None
                data += piece.data
                if len(data) >= piece.total:
                    return Page(bytes(data), piece.next_seq)
                token = piece.token

        try:
            return await retry(fetch)
        except ApiError as error:
            if error.err_code == ErrorCode.INVALID_JSON and "$.view" in str(error):
                raise ApiError(_OLD_LEADER, ErrorCode.BAD_REQUEST) from None
            raise
