"""Brings the backup of one stream up to date.

A message never changes, so a run reads only the sequences after the previous run's last, and lists those that are left.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from services.shared.backup.requests import SEQUENCE_MAX
from services.shared.engine.native import SequenceSet, summarize_entries
from services.shared.engine.queries import StreamState
from services.shared.wire.times import rfc3339
from services.tools.backup.codec import DamageError
from services.tools.backup.export import CHUNK_BYTES, StreamReader
from services.tools.backup.manifest import RECORD_EXTRA_BYTES, Chunk, StreamBackup, StreamKey
from services.tools.backup.planning import find_rewrites
from services.tools.backup.repository import Repository
from services.tools.command import progress
from services.tools.tasks import compute

CATCH_UP_ROUNDS: Final = 5
LAST_READ_BYTES_MAX: Final = 256 << 20
"""A run gives up on reaching a stream's end once publishers have added this much during its last read."""


def _estimate_bytes(state: StreamState, *, after: int) -> int:
    return state.bytes * min(max(state.last_seq - after, 0), state.messages) // max(state.messages, 1)


class StreamCopy:
    """Call `begin`, `catch_up` and `finish` in turn. After a failure, `begin` starts again."""

    def __init__(
        self,
        key: StreamKey,
        reader: StreamReader,
        repository: Repository,
        *,
        base: StreamBackup | None,
        on_stored: Callable[[Chunk], Awaitable[None]],
    ) -> None:
        self.key = key
        self._reader = reader
        self._repository = repository
        self._on_stored = on_stored
        self._reset(base or StreamBackup(account=key.account, name=key.stream, config={}, created=""))

    def _reset(self, saved: StreamBackup) -> None:
        self._saved = saved
        """Its last sequence, messages and chunks are outdated by the fields below."""
        self._last_seq, self._held, self._chunks = saved.last_seq, saved.decode_sequences(), list(saved.chunks)

    def _discard(self) -> None:
        self._reset(replace(self._saved, last_seq=0, last_time="", sequences=b"", chunks=[]))

    def describe(self) -> StreamBackup:
        """Return what has been copied. Before `finish`, it is only good for resuming."""
        held = self._held
        return replace(
            self._saved,
            last_seq=self._last_seq,
            last_time=self._saved.last_time if self._last_seq == self._saved.last_seq else "",
            messages=held.count(0, SEQUENCE_MAX),
            sequences=held.encode(),
            chunks=[chunk for chunk in self._chunks if held.count(chunk.first, chunk.last)],
        )

    async def begin(self) -> int:
        """Look at the stream, and return about how many bytes are new."""
        head = await self._reader.begin(consumers=True)
        if self._saved.created not in ("", head.created):
            progress(f"  {self.key} was deleted and created again, so it is copied in full")
            self._discard()
        self._saved = replace(self._saved, config=head.config, created=head.created, consumers=head.consumers)
        self._state = head.state
        return _estimate_bytes(head.state, after=self._last_seq)

    async def catch_up(self) -> None:
        """Check what an earlier run has copied, and add what the stream had at `begin`."""
        if self._last_seq and not (self._is_current(self._state) and self._saved.last_time == self._state.last_ts):
            if problem := await self._drop_deleted():
                progress(f"  warning: {self.key} is copied in full, because {problem}")
                self._discard()
            await self._rewrite_chunks()
        await self._append(self._state.last_seq)

    async def finish(self) -> None:
        """Read the positions, then the deletions, and then the messages up to the stream's very end.

        In this order no position is ahead of the messages, and a message that is missing because a newer one replaced it
        has its replacement in the backup.
        """
        head = await self._reader.head(consumers=True)
        for _ in range(CATCH_UP_ROUNDS):
            if _estimate_bytes(head.state, after=self._last_seq) > CHUNK_BYTES:
                await self._append(head.state.last_seq)
                head = await self._reader.head(consumers=True)
        state, extra_bytes = head.state, 0
        if state.last_seq < self._last_seq:
            progress(f"  warning: {self.key} is copied in full, because it has gone back to an earlier state")
            self._discard()
        if not self._is_current(state):
            self._held = self._held.intersect(await self._reader.sequences(state, last=self._last_seq))
        async for entries in self._reader.chunks(self._last_seq + 1):
            await self._add(entries)
            if self._last_seq > state.last_seq:
                newer = summarize_entries(entries, after=state.last_seq)
                extra_bytes += newer.end - newer.start + RECORD_EXTRA_BYTES * newer.messages
            if extra_bytes > LAST_READ_BYTES_MAX:
                progress(f"  warning: publishers outpace the backup of {self.key}, which ends at {self._last_seq}")
                break
        self._last_seq = max(self._last_seq, state.last_seq)
        self._saved = replace(
            self._saved,
            config=head.config,
            taken=rfc3339(time.time_ns()),
            first_seq=state.first_seq,
            last_seq=state.last_seq,
            last_time=state.last_ts,
            reserved_seq=0,
            stream_bytes=state.bytes + extra_bytes,
            consumers=head.consumers,
            sources=head.sources,
            reached_end=extra_bytes <= LAST_READ_BYTES_MAX,
        )

    async def reserve_sequences(self) -> None:
        """Note the stream's last sequence, once the streams that take messages from it are finished."""
        if not self._saved.config.get("mirror"):  # a mirror has the sequences of its origin
            self._saved = replace(self._saved, reserved_seq=(await self._reader.head()).state.last_seq)

    def _is_current(self, state: StreamState) -> bool:
        return state.last_seq == self._last_seq and state.messages == self._held.count(0, SEQUENCE_MAX)

    async def _drop_deleted(self) -> str:
        """Forget the messages that the stream no longer has. Return why the rest cannot be kept, if it cannot."""
        stored = await self._reader.sequences(self._state, last=self._last_seq)
        self._held = self._held.intersect(stored)
        has_all = self._held.count(0, SEQUENCE_MAX) == stored.count(0, SEQUENCE_MAX)
        try:
            if self._state.last_seq >= self._last_seq and has_all and await self._has_same_newest_message():
                return ""
        except DamageError as error:
            return str(error)
        return "it has gone back to an earlier state since the previous run"

    async def _has_same_newest_message(self) -> bool:
        """A stream that lost its newest writes gives their sequences to other messages, so older ones need no check."""
        last, span = self._held.last(), 1
        while last:
            first = max(last - span + 1, 1)
            if entries := (await self._reader.page(first, last)).data:
                seq, newest = summarize_entries(entries).last_seq, SequenceSet()
                newest.add_range(seq, seq)
                chunk = self._chunks[bisect_left(self._chunks, seq, key=lambda each: each.last)]
                copied = await compute(self._repository.read_chunk, chunk)
                return newest.select(copied) == newest.select(entries)
            last, span = first - 1, 8 * span  # it was deleted a moment ago
        return True

    async def _rewrite_chunks(self) -> None:
        self._chunks = self.describe().chunks
        for series in find_rewrites(self._chunks, self._held.count):
            first, last, written = series[0].first, series[-1].last, list[Chunk]()
            async for entries in self._reader.chunks(first, last):
                written.append(await self._write(entries, first=written[-1].last + 1 if written else first))
                await self._on_stored(written[-1])
            start = self._chunks.index(series[0])
            self._chunks[start : start + len(series)] = written

    async def _append(self, last: int) -> None:
        async for entries in self._reader.chunks(self._last_seq + 1, last):
            await self._add(entries)
        self._last_seq = max(self._last_seq, last)

    async def _add(self, entries: bytes) -> None:
        chunk = await self._write(entries, first=self._last_seq + 1)
        self._held.add_entries(entries)
        self._chunks.append(chunk)
        self._last_seq = chunk.last
        await self._on_stored(chunk)

    async def _write(self, entries: bytes, *, first: int) -> Chunk:
        return await trio.to_thread.run_sync(partial(self._repository.write_chunk, entries, first=first))
