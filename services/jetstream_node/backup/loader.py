"""Stores messages with their original sequences and timestamps, for a restore or an import."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.sources import format_label
from natsfleet.shared.backup.requests import HEADROOM_BYTES
from natsfleet.shared.engine import commands
from natsfleet.shared.engine.archives import Summary
from natsfleet.shared.engine.commands import LoadResult, SequenceRange, SourcePosition
from natsfleet.shared.engine.native import summarize_entries
from natsfleet.shared.engine.operations import Restore
from natsfleet.shared.wire.jetstream_errors import ErrorCode

MESSAGES_MAX: Final = 200_000
"""Maximum number of messages per batch. A small message is several times larger in the WAL than in an archive."""


def check_batch_size(size: int, *, max_payload: int) -> None:
    """Reject an oversized batch. It would become one Raft entry and close the route that all accounts share."""
    if size > max_payload + HEADROOM_BYTES:
        raise ApiError(
            ErrorCode.BAD_REQUEST, f"a message or consumer state of about {size} bytes is too large; raise max_payload"
        )


async def load_batch(
    store: WorkerClient,
    stream: Stream,
    entries: bytes,
    remove: Sequence[SequenceRange] = (),
    *,
    is_granted: bool = False,
) -> LoadResult:
    """Store a batch on the stream's leader and wait for the commit. Idempotent. Raise ApiError on failure."""
    summary = summarize_entries(entries)
    if summary.end < len(entries):
        raise ApiError(ErrorCode.BAD_REQUEST, "the batch has an incomplete message")
    if summary.messages > MESSAGES_MAX:
        raise ApiError(ErrorCode.BAD_REQUEST, f"a batch may contain at most {MESSAGES_MAX} messages")
    if summary.invalid_seq:
        raise ApiError(ErrorCode.BAD_REQUEST, f"message {summary.invalid_seq} has an invalid subject or sequence")
    if entries:
        await store.operate(Restore(stream.group, entries, is_granted))
    sources = list(find_source_positions(stream.config, summary))
    loaded = await store.execute(stream.group, commands.EndBatch(remove, sources))
    if loaded.last_seq < summary.last_seq:
        raise ApiError(ErrorCode.UNAVAILABLE, "the stream's leader changed before the batch was committed")
    return loaded


def find_source_positions(config: StreamConfig, summary: Summary) -> Iterator[SourcePosition]:
    """Yield the resume positions of mirrors and sources.

    An ambiguous header advances no source, so no message is skipped.
    """
    if config.mirror is not None and summary.messages:
        yield SourcePosition(0, summary.last_seq)
    for key, seq in summary.sources.items():
        matches = [index for index, source in enumerate(config.sources) if key in _header_keys(source)]
        if len(matches) == 1:
            yield SourcePosition(matches[0], seq)


def _header_keys(source: StreamSource) -> list[str]:
    """Earlier releases wrote the origin's name instead of its label."""
    filters = "\f".join(transform.src or ">" for transform in source.subject_transforms)
    return [f"{name} {filters or source.filter_subject or '>'}" for name in (source.name, format_label(source))]
