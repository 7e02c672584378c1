"""Fills one staged stream from a backup and reads it back, and checks the stream again once it is live."""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypedDict

import trio

from natsfleet.shared.backup.archive import END, HISTORY_FORMAT_MIN, encode_entry
from natsfleet.shared.backup.letters import LETTERS_FORMAT_MIN, SUPPLEMENTS_FORMAT_MIN, split_letters, split_supplements
from natsfleet.shared.backup.reader import BATCH_BYTES, JOINED_BATCH_BYTES, split_batches
from natsfleet.shared.backup.requests import HEADROOM_BYTES, ImportBatch
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.net.jetstream import StreamInfo
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.shared.wire.times import parse_rfc3339_ns
from natsfleet.tools.backup.codec import DamageError
from natsfleet.tools.backup.manifest import Chunk, StreamBackup
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.backup.selection import WantedStream
from natsfleet.tools.command import progress
from natsfleet.tools.migrate.verify import removes_messages
from natsfleet.tools.staging import define_consumers, load, load_messages, set_positions
from natsfleet.tools.stream_reader import Head, StreamReader
from natsfleet.tools.tasks import Job, compute, open_tasks

_BATCH_OVERHEAD_BYTES: Final = 64


class RestoredStream(TypedDict):
    """`sha256` covers the sequences, timestamps, subjects, headers and payloads that were loaded and compared.

    It is empty if an earlier attempt has activated the stream. `expired` counts the messages that the stream's own
    limits have removed since its activation.
    """

    account: str
    stream: str
    messages: int
    expired: int
    sha256: str


class MismatchError(CommandError):
    """The server has something else than the backup."""


async def _read_chunks(
    repository: Repository, saved: StreamBackup, on_read: Callable[[Chunk, bytes], Awaitable[None]]
) -> None:
    """Pass on each chunk with those of its messages that the stream held. The next one is read meanwhile."""
    held = saved.decode_sequences()

    def read(chunk: Chunk) -> bytes:
        entries = repository.read_chunk(chunk)
        return entries if held.count(chunk.first, chunk.last) == chunk.messages else held.select(entries)

    jobs = deque(Job(partial(compute, read, chunk)) for chunk in saved.chunks)
    async with open_tasks() as tasks:
        if jobs:
            await tasks.start(jobs[0].run)
        for chunk in saved.chunks:
            entries = await jobs.popleft().result()
            if jobs:
                await tasks.start(jobs[0].run)
            await on_read(chunk, entries)


async def check_readable(
    repository: Repository, saved: StreamBackup, *, max_payload: int, on_read: Callable[[Chunk], None]
) -> None:
    """Read a stream's chunks as a restore would. Raise CommandError if that would fail."""
    count = 0

    async def check(chunk: Chunk, entries: bytes) -> None:
        nonlocal count
        for batch in split_batches([entries, END]):
            count += batch.summary.messages
            if len(batch.entries) + _BATCH_OVERHEAD_BYTES > max_payload + HEADROOM_BYTES:
                raise CommandError(f"a message of about {len(batch.entries)} bytes is too large; raise max_payload")
        on_read(chunk)

    await _read_chunks(repository, saved, check)
    if count != saved.messages:
        raise DamageError(f"its chunks have {count} of its {saved.messages} messages")


async def fill(
    js: JetStream,
    repository: Repository,
    wanted: WantedStream,
    staged: str,
    *,
    store_format: int,
    on_loaded: Callable[[Chunk, bytes], Awaitable[None]],
) -> None:
    """Import what the stream `staged` lacks, and compare all of it with the backup. `on_loaded` gets the entries."""
    saved, reader = wanted.saved, StreamReader(js, staged)

    async def verify(chunk: Chunk, entries: bytes) -> None:
        if await reader.checksum(chunk.first, chunk.last) != await compute(zlib.crc32, entries):
            raise MismatchError(f"it differs from the backup between sequences {chunk.first} and {chunk.last}")
        await on_loaded(chunk, entries)
        verifying.release()

    resumed_seq = (await load(js, staged, ImportBatch())).last_seq
    verifying = trio.Semaphore(1)
    # A batch that needs fragments travels alone, which costs more than a second write of its messages.
    joins_large = js.client.info.max_payload > JOINED_BATCH_BYTES + BATCH_BYTES
    async with open_tasks() as tasks:

        async def load_chunk(chunk: Chunk, entries: bytes) -> None:
            await load_messages(js, staged, split_batches([entries, END], after=resumed_seq, joins_large=joins_large))
            await verifying.acquire()
            tasks.start_soon(verify, chunk, entries)

        await _read_chunks(repository, saved, load_chunk)
    # An entry without a subject only advances the sequence past deleted messages.
    last_seq = max(saved.last_seq, saved.reserved_seq)
    time_ns = max(parse_rfc3339_ns(saved.last_time), 0) if saved.last_time else 0
    skip = encode_entry("", b"", seq=last_seq, time_ns=time_ns) if last_seq else b""
    was_purged = bool(saved.first_seq) and not last_seq
    loaded = await load(js, staged, ImportBatch(skip, sources=saved.sources, was_purged=was_purged))
    if loaded.last_seq != last_seq or loaded.messages != saved.messages:
        raise MismatchError(
            f"it has {loaded.messages} messages up to sequence {loaded.last_seq}, "
            f"but the backup has {saved.messages} up to {last_seq}"
        )
    if saved.history and store_format >= HISTORY_FORMAT_MIN:
        await load(js, staged, ImportBatch(history=saved.history))
    for supplements in split_supplements(saved.supplements if store_format >= SUPPLEMENTS_FORMAT_MIN else ()):
        await load(js, staged, ImportBatch(supplements=supplements))
    for letters in split_letters(wanted.dead_letters if store_format >= LETTERS_FORMAT_MIN else ()):
        await load(js, staged, ImportBatch(dead_letters=letters))
    await define_consumers(js, staged, {name: each.config for name, each in wanted.consumers.items()})
    states = {name: each.state for name, each in wanted.consumers.items()}
    await set_positions(js, staged, states)


async def verify_staged(js: JetStream, wanted: WantedStream, staged: StreamInfo) -> None:
    """Check that a filled stream still answers with all its messages, because its nodes may have failed since."""
    now, saved = await js.stream(staged.name), wanted.saved
    is_whole = now.state.messages == saved.messages
    if now.created != staged.created or now.state.last_seq < saved.last_seq or not is_whole:
        raise MismatchError(f"its copy has {now.state.messages} of the {saved.messages} messages that were loaded")


async def verify_live(js: JetStream, wanted: WantedStream, *, created: str, sha256: str) -> RestoredStream:
    """Check that the stream which serves clients is the one that was filled, and has kept its messages and consumers.

    Clients may be using it already, so it may be further than the backup.
    """
    saved, reader = wanted.saved, StreamReader(js, wanted.key.stream)
    head = await reader.begin(consumers=True)
    if head.created != created or STAGED_KEY in (head.config.get("metadata") or {}):
        raise MismatchError("another stream than the restored one has its name")
    if head.state.last_seq < saved.last_seq:
        raise MismatchError(f"the live stream ends at sequence {head.state.last_seq}, before {saved.last_seq}")
    _verify_consumers(wanted, head)
    count = head.state.messages
    if head.state.last_seq > max(saved.last_seq, saved.reserved_seq):
        count = (await reader.sequences(head.state, last=saved.last_seq)).count(0, saved.last_seq)
    if count > saved.messages or (count < saved.messages and not removes_messages(wanted.config)):
        raise MismatchError(f"the live stream has {count} of the backup's {saved.messages} messages")
    account, stream = wanted.key
    return RestoredStream(account=account, stream=stream, messages=count, expired=saved.messages - count, sha256=sha256)


def _verify_consumers(wanted: WantedStream, head: Head) -> None:
    for name, saved in wanted.consumers.items():
        floor = min(saved.state.ack_floor.stream_seq, wanted.saved.last_seq)
        if (live := head.consumers.get(name)) is None and saved.config.get("inactive_threshold"):
            progress(
                f"  warning: consumer {wanted.key} > {quote_unprintable(name)} has had no client since its activation"
            )
        elif live is None or live.state.delivered.stream_seq < floor:
            raise MismatchError(f"the live stream lacks the consumer {quote_unprintable(name)}, or its position")
