"""Lets a restore load a tiered stream that is larger than the disks, by keeping it close behind the uploads."""

from __future__ import annotations

from typing import Final

import trio

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.native import parse_keep_local
from natsfleet.shared.wire.jetstream_values import KEEP_LOCAL_KEY

OBJECTS_AHEAD_MAX: Final = 16
BLOCK_BYTES: Final = 8 << 20
"""A replica frees its messages in blocks of up to this size."""
WAIT_S_MAX: Final = 2.0
"""For each batch, whose sender must not time out."""
POLL_S: Final = 0.05


def estimate_local_bytes(config: StreamConfig, size: int, *, object_bytes: int) -> int:
    """Return the room that the restore of `size` bytes needs at least. What a duration keeps is not known before."""
    return min(size, (_find_kept_bytes(config) or 0) + 2 * _find_lead_bytes(object_bytes))


async def wait_for_uploads(store: WorkerClient, stream: Stream, *, object_bytes: int) -> None:
    """Slow a restore down while its stream is behind. If the uploads fail, it goes on up to the local limits."""
    kept_bytes = _find_kept_bytes(stream.config)
    with trio.move_on_after(WAIT_S_MAX):
        while True:
            view = (await store.query(stream.group, queries.InfoRequest(at_once=True))).tier
            if view is None or view.upload_error:
                return
            # The lag is measured only now and then, and leaves out what is uploaded but not freed yet.
            lead_bytes = view.lag_bytes if kept_bytes is None else view.local_bytes - kept_bytes
            if lead_bytes <= _find_lead_bytes(object_bytes):
                return
            await trio.sleep(POLL_S)


def _find_lead_bytes(object_bytes: int) -> int:
    return OBJECTS_AHEAD_MAX * object_bytes + BLOCK_BYTES


def _find_kept_bytes(config: StreamConfig) -> int | None:
    """Return None if the stream keeps its messages for a duration."""
    text = config.metadata.get(KEEP_LOCAL_KEY)
    keep_local = None if text is None else parse_keep_local(text)
    if keep_local is None or keep_local.age_ns:
        return None
    return keep_local.bytes or 0
