"""Reads the bytes of an object, one chunk at a time, and checks them against its digest."""

from __future__ import annotations

import asyncio
import hashlib
from array import array
from bisect import bisect_right
from collections.abc import AsyncIterator
from typing import Final

from natsfleet.shared.client.notes import Notes
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.client.user_client import LimitedError, UserClient
from natsfleet.shared.operations.errors import ConflictError, DamagedError
from natsfleet.shared.operations.messages import Get, find_message
from natsfleet.shared.operations.names import check_name
from natsfleet.shared.operations.object_info import StoredObject, format_digest
from natsfleet.shared.wire.plurals import counted

_NOTED_CHUNKS_MAX: Final = 1 << 17
_LIMITED_PAUSE_S: Final = 0.05
_LIMITED_PAUSES_MAX: Final = 200


class _Layout:
    """The sequence of each chunk, and the offset at which it ends."""

    def __init__(self) -> None:
        self.sequences = array("Q")
        self.ends = array("Q")


_VERIFIED: Final = Notes[_Layout](lifetime_s=600, count_max=16)
"""The objects that have matched their digests. A stored message never changes, so a later range reads only its chunks."""


class Download:
    """One revision of an object. Raise ConflictError if it is a link."""

    def __init__(self, client: UserClient, stored: StoredObject) -> None:
        info = stored.info
        if info.link:
            raise ConflictError(f"{info.name} is {info.describe_link()}; download it there")
        self._client = client
        self._stored = stored
        self._subject = f"$O.{stored.message.subject.split('.')[1]}.C.{check_name(info.nuid or '')}"
        self._note = f"{stored.stream} {stored.message.seq} {stored.message.time} {info.nuid}"
        self.size = info.size or 0

    def read(self, part: range) -> AsyncIterator[bytes]:
        """Yield the bytes in `part`. Raise DamagedError in place of the last piece if the object is not intact."""
        layout = _VERIFIED.get(self._client, self._note)
        if layout is None or len(part) == self.size:
            return self._read_and_verify(part)
        return self._read_verified(part, layout)

    async def _read_and_verify(self, part: range) -> AsyncIterator[bytes]:
        digest = hashlib.sha256()
        layout = _Layout()
        held = b""
        offset = 0
        seq = 0
        while offset < self.size:
            chunk = await self._read_chunk(seq + 1, offset)
            digest.update(chunk.data)
            if piece := _cut(chunk.data, offset, part):
                if held:
                    yield held
                held = piece
            offset += len(chunk.data)
            seq = chunk.seq
            if len(layout.ends) <= _NOTED_CHUNKS_MAX:
                layout.sequences.append(seq)
                layout.ends.append(offset)
        info = self._stored.info
        # Clients differ in whether they pad the digest.
        is_different = info.digest and info.digest.rstrip("=") != format_digest(digest.digest()).rstrip("=")
        if offset > self.size or is_different:
            raise DamagedError(f"{info.name!r} does not match its digest")
        if len(part) < self.size and len(layout.ends) <= _NOTED_CHUNKS_MAX:
            _VERIFIED.set(self._client, self._note, layout)
        yield held

    async def _read_verified(self, part: range, layout: _Layout) -> AsyncIterator[bytes]:
        index = bisect_right(layout.ends, part.start)
        offset = layout.ends[index - 1] if index else 0
        while offset < part.stop:
            chunk = await self._read_chunk(layout.sequences[index], offset)
            if chunk.seq != layout.sequences[index] or offset + len(chunk.data) != layout.ends[index]:
                raise self._report_missing(offset)
            yield _cut(chunk.data, offset, part)
            offset = layout.ends[index]
            index += 1

    async def _read_chunk(self, first_seq: int, offset: int) -> StoredMessage:
        get = Get(seq=first_seq, next_by_subj=self._subject)
        chunk = await self._get_within_rate(get)
        if chunk is None:
            raise self._report_missing(offset)
        return chunk

    async def _get_within_rate(self, get: Get) -> StoredMessage | None:
        """Each get counts against the user's rate, and a refusal would break a response that has begun."""
        for _ in range(_LIMITED_PAUSES_MAX):
            try:
                return await find_message(self._client, self._stored.stream, get, is_bucket=True)
            except LimitedError:
                await asyncio.sleep(_LIMITED_PAUSE_S)
        return await find_message(self._client, self._stored.stream, get, is_bucket=True)

    def _report_missing(self, offset: int) -> DamagedError:
        missing = counted(self.size - offset, "byte")
        return DamagedError(f"{self._stored.info.name!r} lacks {missing}; it may have been replaced")


def _cut(data: bytes, offset: int, part: range) -> bytes:
    """Return what lies in `part` of a chunk that starts at `offset`."""
    return data[max(part.start - offset, 0) : max(part.stop - offset, 0)]
