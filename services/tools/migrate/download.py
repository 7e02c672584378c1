"""Downloads a stream to a temporary file, by one of three ways that have no code in common on the server."""

from __future__ import annotations

import math
import secrets
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from enum import Enum
from functools import partial
from typing import IO, Final, NamedTuple

import msgspec

from natsfleet.shared.backup.archive import END, encode_entry
from natsfleet.shared.backup.consumers import SavedConsumer
from natsfleet.shared.backup.reader import BATCH_BYTES, Batch, StreamBounds, open_backup, split_batches
from natsfleet.shared.backup.spool import open_spool
from natsfleet.shared.client.client import Inbox, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import READER_PREFIX, ApiError, JetStream
from natsfleet.shared.net.jetstream import ConsumerInfo, StreamInfo
from natsfleet.shared.process.command_line import ProgressBar
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.tools.tasks import compute, map_at_once

CHUNK_TIMEOUT_S: Final = 30.0
CHUNK_BYTES: Final = 128 << 10
CONCURRENT_GETS: Final = 256
GET_WINDOW_BYTES: Final = 32 << 20
"""Keeps the responses in flight below the server's default `max_pending`."""
GET_OVERHEAD_BYTES: Final = 1024
PULL_MESSAGES: Final = 4096
PULL_BYTES: Final = 4 << 20
MESSAGE_COST_BYTES: Final = 16 << 10
"""Cost of reading one message by itself, in snapshot bytes that take the same time."""
SNAPSHOT_COST_BYTES: Final = 4 << 20
"""Cost of starting a snapshot, in the same unit."""
HEAD_BYTES: Final = 8 << 20
TAR_BYTES_MAX: Final = 256 << 20
"""Before nats-server 2.15, consumers come last in a snapshot. Reading more than this would prolong the cut-over."""
_SHORT_ACK_TOKENS: Final = 9


class Way(Enum):
    """A way to read a stream's messages."""

    SNAPSHOT = "a snapshot"
    GETS = "single gets"
    CONSUMER = "a consumer"


class UnreadableError(CommandError):
    """None of the given ways can read the stream's exact bytes."""


class Download(NamedTuple):
    way: Way
    batches: Iterator[Batch]


class _Message(msgspec.Struct, frozen=True):
    subject: str
    seq: int
    time: str
    hdrs: bytes = b""
    data: bytes = b""

    def encode(self) -> bytes:
        if "\ufffd" in self.subject:
            raise UnreadableError(f"JSON cannot carry the subject of message {self.seq}, which may not be UTF-8")
        seconds, _, fraction = self.time.removesuffix("Z").partition(".")
        time_ns = int(datetime.fromisoformat(f"{seconds}Z").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))
        return encode_entry(self.subject, self.data, seq=self.seq, time_ns=time_ns, headers=self.hdrs)


class _GetResponse(msgspec.Struct, frozen=True):
    message: _Message


def list_ways(js: JetStream, stream: StreamInfo, *, after: int = 0) -> list[Way]:
    """Return the ways that are safe for a stream, starting with the one that a copy prefers.

    A consumer would remove messages from a work queue or an interest stream. The response to a get is a third larger
    than its message, so it may exceed what a leafnode connection carries.
    """
    state, limit = stream.state, stream.config.get("max_msg_size", 0)
    largest = min(state.bytes, limit if limit > 0 else math.inf) * 4 / 3 + GET_OVERHEAD_BYTES
    ways = [Way.GETS] * (largest <= js.client.info.max_payload or not js.may_cross_leafnode(stream))
    ways += [Way.CONSUMER] * (stream.config["retention"] == "limits")
    if _has_snapshots(js, stream):
        backlog = min(state.messages, state.last_seq - after)
        cost = backlog * (MESSAGE_COST_BYTES + 2 * state.bytes // max(state.messages, 1))
        ways.insert(int(cost <= state.bytes + SNAPSHOT_COST_BYTES), Way.SNAPSHOT)
    return ways


@asynccontextmanager
async def download_messages(
    js: JetStream, stream: StreamInfo, *, after: int = 0, ways: Sequence[Way] | None = None
) -> AsyncIterator[Download]:
    """Download the messages after sequence `after`, at least up to the last in `stream`, by the first way that works."""
    failure = f"cannot read stream {stream.name} of the {js.side}"
    causes = []
    for way in list_ways(js, stream, after=after) if ways is None else ways:
        with open_spool() as file:
            try:
                try:
                    batches = await _download(js, stream, file, way=way, after=after)
                except UnreadableError as error:
                    causes.append(str(error))
                    continue
                yield Download(way, batches)
                return
            except (ValueError, RequestError) as error:
                raise CommandError(f"{failure}: {error}") from None
    no_way = "its messages may be too large for a leafnode connection; connect to the server that has the stream"
    raise UnreadableError(f"{failure}: {', and '.join(causes) or no_way}")


async def _download(js: JetStream, stream: StreamInfo, file: IO[bytes], *, way: Way, after: int) -> Iterator[Batch]:
    if way is Way.SNAPSHOT:
        state = (await save_snapshot(js, stream, file)).state
        backup = await compute(open_backup, file, StreamBounds(state.first_seq, state.last_seq))
        return split_batches(backup.data, after=after)
    after = max(after, stream.state.first_seq - 1)
    if stream.state.messages and after < stream.state.last_seq:
        with ProgressBar(f"{stream.name}, read from the {js.side}", total=stream.state.last_seq - after) as bar:
            await (_get_each if way is Way.GETS else _consume)(js, stream, file, bar, after=after)
    file.write(END)
    file.seek(0)
    return split_batches(iter(partial(file.read, BATCH_BYTES), b""))


async def download_consumers(js: JetStream, stream: StreamInfo) -> dict[str, SavedConsumer]:
    """Read consumers from a snapshot, the only API that lists pending messages. Return none if that would be slow."""
    if js.has_archives or (_has_snapshots(js, stream) and stream.state.bytes <= TAR_BYTES_MAX):
        with open_spool() as file, suppress(ValueError, RequestError):
            limit = HEAD_BYTES if js.has_archives else math.inf
            state = (await save_snapshot(js, stream, file, consumers=True, limit=limit)).state
            return open_backup(file, StreamBounds(state.first_seq, state.last_seq)).consumers
    return {}


def _has_snapshots(js: JetStream, stream: StreamInfo) -> bool:
    return stream.config["storage"] == "file" or js.has_archives


async def save_snapshot(
    js: JetStream, stream: StreamInfo, file: IO[bytes], *, consumers: bool = False, limit: float = math.inf
) -> StreamInfo:
    """Write a snapshot to `file`, and return the state that it has. Raise RequestError if it stops early."""
    client, label = js.client, f"{stream.name}, read from the {js.side}"
    await client.connect()
    with client.inbox(timeout_s=CHUNK_TIMEOUT_S) as chunks, ProgressBar(label, total=stream.state.bytes) as bar:
        request = {
            "deliver_subject": chunks.subject,
            "no_consumers": not consumers,
            "chunk_size": min(CHUNK_BYTES, client.info.max_payload),
        }
        saved = await js.read(StreamInfo, f"STREAM.SNAPSHOT.{stream.name}", request)
        while (chunk := await chunks.next()).payload and file.tell() < limit:
            file.write(chunk.payload)
            bar.update(file.tell())
            if chunk.reply:
                client.publish(chunk.reply)
    if chunk.status and not chunk.status.startswith("204"):
        raise RequestError(f"the snapshot ended with {chunk.status}")
    return saved


async def _get_each(js: JetStream, stream: StreamInfo, file: IO[bytes], bar: ProgressBar, *, after: int) -> None:
    async def get(seq: int) -> _GetResponse | None:
        request = {"seq": seq, "next_by_subj": ">"}
        return await js.find(
            _GetResponse, f"STREAM.MSG.GET.{stream.name}", request, missing=ErrorCode.MESSAGE_NOT_FOUND
        )

    window = min(max(GET_WINDOW_BYTES // js.client.info.max_payload, 1), CONCURRENT_GETS)
    start, last = after, stream.state.last_seq
    while after < last:
        responses = await map_at_once(get, range(after + 1, min(after + window, last) + 1))
        by_seq = {response.message.seq: response.message for response in responses if response}
        file.write(b"".join(by_seq[seq].encode() for seq in sorted(by_seq) if seq <= last))
        after = max(by_seq, default=last)
        bar.update(after - start)


async def _consume(js: JetStream, stream: StreamInfo, file: IO[bytes], bar: ProgressBar, *, after: int) -> None:
    name = READER_PREFIX + secrets.token_hex(8)
    config = {"name": name, "ack_policy": "none", "deliver_policy": "by_start_sequence", "opt_start_seq": after + 1}
    try:
        request = {"stream_name": stream.name, "config": config}
        reader = await js.read(ConsumerInfo, f"CONSUMER.CREATE.{stream.name}.{name}", request)
        batch = min(reader.config.get("max_batch") or PULL_MESSAGES, PULL_MESSAGES)  # the server may set a limit
        with js.client.inbox(timeout_s=0) as inbox:
            inbox.asked = f"{js.prefix}CONSUMER.MSG.NEXT.{stream.name}.{name}"
            async for seq, entry in _pull(js, inbox, batch=batch):
                if seq <= stream.state.last_seq:
                    file.write(entry)
                    bar.update(seq - after)
                if seq >= stream.state.last_seq:
                    break
    except (ApiError, RequestError) as error:
        raise UnreadableError(f"a consumer cannot read it: {error}") from None
    finally:
        with suppress(ApiError):  # the server removes it once it is inactive
            await js.request(f"{js.prefix}CONSUMER.DELETE.{stream.name}.{name}", b"")


class _Delivery(NamedTuple):
    seq: int
    entry: bytes


async def _pull(js: JetStream, inbox: Inbox, *, batch: int) -> AsyncIterator[_Delivery]:
    """Yield a consumer's messages until it has none left. Raise UnreadableError if one goes missing."""
    request = {"batch": batch, "max_bytes": PULL_BYTES + 2 * js.client.info.max_payload, "no_wait": True}
    count = 0
    while True:
        js.client.publish(inbox.asked, msgspec.json.encode(request), reply=inbox.subject)
        for index in range(batch):
            if not (message := await inbox.next()).reply:
                if index:
                    break
                if message.status.startswith("404"):
                    return
                raise UnreadableError(f"a consumer answered {message.status}")
            tokens = message.reply.split(".")
            seq, delivery, time_ns, pending = map(
                int, tokens[5:9] if len(tokens) == _SHORT_ACK_TOKENS else tokens[7:11]
            )
            if delivery != (count := count + 1):
                raise UnreadableError(f"a consumer's delivery {count} did not arrive")
            entry = encode_entry(message.subject, message.payload, seq=seq, time_ns=time_ns, headers=message.headers)
            yield _Delivery(seq, entry)
            if not pending:
                return
