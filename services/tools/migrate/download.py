"""Downloads a stream to a temporary file without creating a consumer, which would remove messages from a work queue."""

from __future__ import annotations

import asyncio
import math
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from functools import partial
from typing import IO, Final

import msgspec
import nats.errors

from services.jetstream_node.backup.archive import END, encode_entry
from services.jetstream_node.backup.consumers import SavedConsumer
from services.jetstream_node.backup.reader import BATCH_BYTES, Batch, StreamBounds, open_backup, split_batches
from services.shared.wire.jetstream_errors import ErrorCode
from services.tools.command import CommandError, progress
from services.tools.migrate.api import JetStream, StreamInfo

CHUNK_TIMEOUT_S: Final = 30.0
PROGRESS_S: Final = 2.0
CONCURRENT_GETS: Final = 256
GET_WINDOW_BYTES: Final = 32 << 20
"""Keeps the responses in flight below the server's default `max_pending`."""
GET_COST_BYTES: Final = 16 << 10
"""Cost of one MSG.GET, in snapshot bytes that take the same time."""
SNAPSHOT_COST_BYTES: Final = 4 << 20
"""Cost of starting a snapshot, in the same unit."""
HEAD_BYTES: Final = 8 << 20
TAR_BYTES_MAX: Final = 256 << 20
"""Before nats-server 2.15, consumers come last in a snapshot. Reading more than this would prolong the cut-over."""


class _Message(msgspec.Struct, frozen=True):
    subject: str
    seq: int
    time: str
    hdrs: bytes = b""
    data: bytes = b""

    def encode(self) -> bytes:
        seconds, _, fraction = self.time.removesuffix("Z").partition(".")
        time_ns = int(datetime.fromisoformat(f"{seconds}Z").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))
        return encode_entry(self.subject, self.data, seq=self.seq, time_ns=time_ns, headers=self.hdrs)


class _GetResponse(msgspec.Struct, frozen=True):
    message: _Message


class ProgressMeter:
    """Prints the progress of a long transfer every few seconds."""

    def __init__(self, label: str) -> None:
        self._label = label
        self._bytes = 0
        self._reported_s = time.monotonic()

    def add(self, size: int) -> None:
        """Count transferred bytes."""
        self._bytes += size
        if time.monotonic() - self._reported_s >= PROGRESS_S:
            self._reported_s = time.monotonic()
            progress(f"  {self._label}: {self._bytes >> 20} MiB")


@asynccontextmanager
async def download_messages(js: JetStream, stream: StreamInfo, *, after: int = 0) -> AsyncIterator[Iterator[Batch]]:
    """Download the messages after sequence `after`, at least up to the last sequence in `stream`."""
    state = stream.state
    backlog = min(state.messages, state.last_seq - after)
    get_cost = backlog * (GET_COST_BYTES + 2 * state.bytes // max(state.messages, 1))
    with tempfile.TemporaryFile() as file:
        try:
            if _has_snapshots(js, stream) and get_cost > state.bytes + SNAPSHOT_COST_BYTES:
                bounds = await _snapshot(js, stream.name, file)
                yield split_batches((await asyncio.to_thread(open_backup, file, bounds)).data, after=after)
            else:
                await _get_each(js, stream, file, after=after)
                yield split_batches(iter(partial(file.read, BATCH_BYTES), b""))
        except ValueError as error:
            raise CommandError(f"cannot read stream {stream.name} of the {js.side}: {error}") from None


async def download_consumers(js: JetStream, stream: StreamInfo) -> dict[str, SavedConsumer]:
    """Read consumers from a snapshot, the only API that lists pending messages. Return none if that would be slow."""
    if js.is_at_least(15) or (_has_snapshots(js, stream) and stream.state.bytes <= TAR_BYTES_MAX):
        with tempfile.TemporaryFile() as file, suppress(ValueError):
            limit = HEAD_BYTES if js.is_at_least(15) else math.inf
            return open_backup(file, await _snapshot(js, stream.name, file, consumers=True, limit=limit)).consumers
    return {}


def _has_snapshots(js: JetStream, stream: StreamInfo) -> bool:
    return stream.config["storage"] == "file" or js.is_at_least(15)


async def _snapshot(
    js: JetStream, name: str, file: IO[bytes], *, consumers: bool = False, limit: float = math.inf
) -> StreamBounds:
    chunks, meter = await js.client.subscribe(js.client.new_inbox()), ProgressMeter(f"{name}, read from the {js.side}")
    try:
        request = {"deliver_subject": chunks.subject, "no_consumers": not consumers}
        state = (await js.read(StreamInfo, f"STREAM.SNAPSHOT.{name}", request)).state
        reconnects = js.client.stats["reconnects"]
        while (chunk := await chunks.next_msg(CHUNK_TIMEOUT_S)).data and file.tell() < limit:
            meter.add(file.write(chunk.data))
            if chunk.reply:
                await js.client.publish(chunk.reply)
        await chunks.unsubscribe()
    except nats.errors.Error as error:
        raise ValueError(f"the snapshot stopped ({error})") from None
    if js.client.stats["reconnects"] != reconnects:
        raise ValueError("the connection was lost during the snapshot")
    if (status := chunk.headers or {}).get("Status", "204") != "204":
        raise ValueError(f"the snapshot ended with {' '.join(status.values())}")
    return StreamBounds(state.first_seq, state.last_seq)


async def _get_each(js: JetStream, stream: StreamInfo, file: IO[bytes], *, after: int) -> None:
    async def get(seq: int) -> _GetResponse | None:
        request = {"seq": seq, "next_by_subj": ">"}
        return await js.find(
            _GetResponse, f"STREAM.MSG.GET.{stream.name}", request, missing=ErrorCode.MESSAGE_NOT_FOUND
        )

    window = min(max(GET_WINDOW_BYTES // js.client.max_payload, 1), CONCURRENT_GETS)
    after, last = max(after, stream.state.first_seq - 1), stream.state.last_seq
    meter = ProgressMeter(f"{stream.name}, read from the {js.side}")
    while after < last:
        responses = await asyncio.gather(*map(get, range(after + 1, min(after + window, last) + 1)))
        by_seq = {response.message.seq: response.message for response in responses if response}
        meter.add(file.write(b"".join(by_seq[seq].encode() for seq in sorted(by_seq) if seq <= last)))
        after = max(by_seq, default=last)
    file.write(END)
    file.seek(0)
