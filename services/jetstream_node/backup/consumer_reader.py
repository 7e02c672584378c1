"""Reads the consumers of a stream for a backup, and encodes them on another thread.

A consumer with a million unacknowledged messages takes 60 MB.
"""

from __future__ import annotations

from collections.abc import Mapping

import trio

from services.jetstream_node.backup.consumers import add_saved_consumers, encode_saved_consumers
from services.jetstream_node.storage.worker_client import WorkerClient
from services.shared.engine import queries
from services.shared.process.batches import PAGE_SIZE


async def read_saved_consumers(store: WorkerClient, group: int) -> dict[str, bytes]:
    """Return each consumer as an encoded `SavedConsumer`, by its name."""
    saved, after = dict[str, bytes](), ""
    while page := await store.query(group, queries.ConsumerStates(after=after, limit=PAGE_SIZE)):
        saved |= await trio.to_thread.run_sync(encode_saved_consumers, page)
        if len(page) < PAGE_SIZE:
            break
        after = page[-1].name
    return saved


async def encode_export(head: bytes, saved: Mapping[str, bytes]) -> bytes:
    """Return the `consumers` view of `STREAM.EXPORT`. `head` has its other fields."""
    return await trio.to_thread.run_sync(add_saved_consumers, head, saved)
