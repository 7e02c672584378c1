"""Captures a stream at one position of its log, for a snapshot or a backup.

See `docs/design/operations.md#captures`.
"""

from __future__ import annotations

import random
from typing import Final, NamedTuple

import trio
from msgspec import Raw

from natsfleet.jetstream_node.backup.consumers import encode_saved_consumers
from natsfleet.jetstream_node.schema.config import encode_config
from natsfleet.jetstream_node.schema.decoding import decode_stream_config
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import Archive, ArchiveChunk, ConfirmLeadership, ReleaseCapture
from natsfleet.shared.process.batches import PAGE_SIZE

_ID_MAX: Final = 1 << 52
"""IDs are random, so that no other node or process mistakes one for its own. Any JSON decoder keeps them exact."""


class Capture(NamedTuple):
    """The stream worker keeps its consumers and messages until `release`, or until it has been unused for a minute."""

    store: WorkerClient
    group: int
    id: int
    config: Raw
    stream: queries.CapturedStream

    async def take_consumers(self) -> dict[str, bytes]:
        """Return each consumer as an encoded `SavedConsumer`, by its name. A second call returns none.

        Another thread encodes them, because one with a million unacknowledged messages takes 60 MB.
        """
        saved = dict[str, bytes]()
        while page := await self.store.query(self.group, queries.CapturedConsumers(self.id, PAGE_SIZE)):
            saved |= await trio.to_thread.run_sync(encode_saved_consumers, page)
            if len(page) < PAGE_SIZE:
                break
        return saved

    async def read(self, first: int, size: int) -> ArchiveChunk:
        """Read about `size` bytes of messages from `first` on, and give up the earlier ones."""
        last = self.stream.view.state.last_seq
        return await self.store.operate(Archive(self.group, first, last, size, capture=self.id, passed_seq=first))

    def release(self) -> None:
        self.store.operate_nowait(ReleaseCapture(self.group, self.id))


async def confirm_leadership(store: WorkerClient, stream: Stream) -> None:
    """Raise ApiError on a deposed leader, which would miss messages and deletions."""
    if len(stream.assignment.hosts) > 1:
        await store.operate(ConfirmLeadership(stream.group))


async def take_capture(
    store: WorkerClient, stream: Stream, *, with_consumers: bool, subjects_filter: str = ""
) -> Capture:
    """Capture a stream that this node leads, with every change that has been acknowledged."""
    await confirm_leadership(store, stream)
    capture_id = random.randrange(1, _ID_MAX)
    captured = await store.query(stream.group, queries.Capture(capture_id, with_consumers, subjects_filter))
    return Capture(store, stream.group, capture_id, _select_config(stream, captured), captured)


def _select_config(stream: Stream, captured: queries.CapturedStream) -> Raw:
    """An update is assigned before it reaches the log. The log of a staged stream lacks the stream's own limits."""
    applied = decode_stream_config(captured.config)
    if is_staged(applied) or is_staged(stream.config):
        return stream.encoded_config
    return encode_config(applied)
