"""Fills one staged stream from a backup, and reads it back."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from typing import TypedDict

from services.jetstream_node.api.handlers.stream_import import ImportBatch
from services.jetstream_node.backup.archive import END, encode_entry
from services.jetstream_node.backup.reader import split_batches
from services.shared.client.errors import CommandError
from services.shared.client.jetstream import ApiError, JetStream
from services.shared.engine.native import SequenceSet
from services.shared.wire.jetstream_errors import ErrorCode
from services.tools.backup.export import StreamReader
from services.tools.backup.manifest import Chunk, StreamBackup, printable
from services.tools.backup.repository import Repository
from services.tools.command import progress
from services.tools.migrate.replica import copy_consumers, load


class RestoredStream(TypedDict):
    """`sha256` covers the sequences, timestamps, subjects, headers and payloads that the server returned."""

    account: str
    stream: str
    messages: int
    expired: int
    sha256: str


async def restore_messages(
    js: JetStream, repository: Repository, saved: StreamBackup, *, on_loaded: Callable[[Chunk], None]
) -> RestoredStream:
    """Import what the stream lacks, and compare all of it with the backup. Raise CommandError if they differ."""
    held, reader, digest, found = (
        saved.decode_sequences(),
        StreamReader(js, saved.name),
        hashlib.sha256(),
        SequenceSet(),
    )
    loaded = await load(js, saved.name, ImportBatch())
    for chunk in saved.chunks:
        entries = held.select(await asyncio.to_thread(repository.read_chunk, chunk))
        for batch in split_batches([entries, END], after=loaded.last_seq):
            loaded = await load(js, saved.name, ImportBatch(batch.entries))
        stored = b"".join([each async for each in reader.chunks(chunk.first, chunk.last)])
        found.add_entries(stored)
        if stored != found.select(entries):
            raise CommandError(f"{saved.key} differs from the backup between sequences {chunk.first} and {chunk.last}")
        digest.update(stored)
        on_loaded(chunk)
    # An entry without a subject only advances the sequence past deleted messages.
    last_seq = max(saved.last_seq, saved.reserved_seq)
    skip = encode_entry("", b"", seq=last_seq) if last_seq else b""
    loaded = await load(js, saved.name, ImportBatch(skip, sources=saved.sources))
    count = found.count(0, last_seq)
    can_expire = saved.config.get("max_age") or saved.config.get("allow_msg_ttl")
    if loaded.last_seq != last_seq or not (can_expire or loaded.messages == count == saved.messages):
        raise CommandError(
            f"{saved.key} has {loaded.messages} messages up to sequence {loaded.last_seq}, "
            f"but the backup has {saved.messages} up to {last_seq}"
        )
    return RestoredStream(
        account=saved.account,
        stream=saved.name,
        messages=count,
        expired=saved.messages - count,
        sha256=digest.hexdigest(),
    )


async def restore_consumers(js: JetStream, saved: StreamBackup) -> None:
    """Replace the stream's consumers with those of the backup, at their positions."""
    await copy_consumers(js, saved.name, {name: each.config for name, each in saved.consumers.items()})
    for name, consumer in saved.consumers.items():
        try:
            await load(js, saved.name, ImportBatch(consumers={name: consumer.state}))
        except ApiError as error:
            if error.err_code != ErrorCode.CONSUMER_NOT_FOUND or not consumer.config.get("inactive_threshold"):
                raise
            progress(f"  warning: consumer {saved.key} > {printable(name)} has reached its inactive_threshold")
