"""Brings the backup of one stream up to date.

A message never changes, so a run reads only the sequences after the previous run's last, and lists those that are left.
It reads only from captures, so each step takes the copy from one position of the stream's log to a later one.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from natsfleet.shared.backup.requests import SEQUENCE_MAX
from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.engine.native import SequenceSet
from natsfleet.shared.engine.queries import StreamState
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.shared.wire.times import rfc3339
from natsfleet.tools.backup.codec import DamageError
from natsfleet.tools.backup.manifest import Chunk, StreamBackup, StreamKey
from natsfleet.tools.backup.planning import find_rewrites
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.command import progress
from natsfleet.tools.stream_reader import Head, StreamReader
from natsfleet.tools.tasks import compute

FRUITLESS_CAPTURES_MAX: Final = 5
"""How often the server may end a capture that has not brought the copy closer to the stream's end."""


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
        self._note_head(head)
        self._state = head.state
        return _estimate_bytes(head.state, after=self._last_seq)

    async def catch_up(self) -> None:
        """Copy the bulk of the stream, so that `finish` takes little time."""
        if not self._is_current(self._state):
            await self._copy_capture(is_final=False)

    async def finish(self) -> None:
        """Make the copy equal to the stream at its present position."""
        await self._copy_capture(is_final=True)

    def _note_head(self, head: Head) -> None:
        self._saved = replace(
            self._saved,
            config=head.config,
            created=head.created,
            consumers=head.consumers,
            sources=head.sources,
            dead_letters=head.dead_letters,
            history=head.history,
            supplements=head.supplements,
        )

    async def _copy_capture(self, *, is_final: bool) -> None:
        """Copy a capture. If the server ends it early, keep what has been read and go on with a new one."""
        smallest_lag, fruitless = SEQUENCE_MAX, 0
        while True:
            try:
                async with self._reader.capture(consumers=is_final) as head:
                    self._state = head.state
                    await self._update(head, is_final=is_final)
                return
            except ApiError as error:
                lag = max(self._state.last_seq - self._last_seq, 0)
                if lag >= smallest_lag:
                    fruitless += 1
                smallest_lag = min(lag, smallest_lag)
                if error.err_code != ErrorCode.SNAPSHOT_FAILED or fruitless == FRUITLESS_CAPTURES_MAX:
                    raise
                progress(f"  {self.key} continues from a later position: {quote_unprintable(str(error))}")

    async def _update(self, head: Head, *, is_final: bool) -> None:
        taken, state = rfc3339(time.time_ns()), head.state
        if self._last_seq and not self._is_current(state):
            if problem := await self._drop_deleted():
                progress(f"  warning: {self.key} is copied in full, because {problem}")
                self._discard()
            if not is_final:
                await self._rewrite_chunks()
        async for entries in self._reader.chunks(self._last_seq + 1, state.last_seq):
            await self._add(entries)
        if (count := self._held.count(0, SEQUENCE_MAX)) != state.messages:
            raise ApiError(f"the server has sent {count} of its {state.messages} messages", ErrorCode.BAD_REQUEST)
        self._last_seq = state.last_seq
        self._saved = replace(self._saved, last_seq=state.last_seq, last_time=state.last_ts)
        if is_final:
            self._note_head(head)
            self._saved = replace(
                self._saved,
                taken=taken,
                first_seq=state.first_seq,
                reserved_seq=0,
                stream_bytes=state.bytes,
                reached_end=True,
            )

    async def reserve_sequences(self) -> None:
        """Note the stream's last sequence, once the streams that take messages from it are finished."""
        if not self._saved.config.get("mirror"):  # a mirror has the sequences of its origin
            self._saved = replace(self._saved, reserved_seq=(await self._reader.head()).state.last_seq)

    def _is_current(self, state: StreamState) -> bool:
        has_same_end = (
            state.last_seq == self._last_seq == self._saved.last_seq and state.last_ts == self._saved.last_time
        )
        return has_same_end and state.messages == self._held.count(0, SEQUENCE_MAX)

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
        return "it has gone back to an earlier state"

    async def _has_same_newest_message(self) -> bool:
        """A stream that lost its newest writes gives their sequences to other messages, so older ones need no check."""
        if not (seq := self._held.last()):
            return True
        newest = SequenceSet()
        newest.add_range(seq, seq)
        chunk = self._chunks[bisect_left(self._chunks, seq, key=lambda each: each.last)]
        copied = await compute(self._repository.read_chunk, chunk)
        return newest.select(copied) == (await self._reader.page(seq, seq)).data

    async def _rewrite_chunks(self) -> None:
        self._chunks = self.describe().chunks
        for series in find_rewrites(self._chunks, self._held.count):
            first, last, written = series[0].first, series[-1].last, list[Chunk]()
            async for entries in self._reader.chunks(first, last):
                written.append(await self._write(entries, first=written[-1].last + 1 if written else first))
                await self._on_stored(written[-1])
            start = self._chunks.index(series[0])
            self._chunks[start : start + len(series)] = written

    async def _add(self, entries: bytes) -> None:
        chunk = await self._write(entries, first=self._last_seq + 1)
        self._held.add_entries(entries)
        self._chunks.append(chunk)
        self._last_seq = chunk.last
        await self._on_stored(chunk)

    async def _write(self, entries: bytes, *, first: int) -> Chunk:
        return await trio.to_thread.run_sync(partial(self._repository.write_chunk, entries, first=first))
