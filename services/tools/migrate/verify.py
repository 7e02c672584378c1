"""Compares a migrated stream with its source by SHA-256 over sequences, timestamps, subjects, headers and payloads."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from services.jetstream_node.backup.reader import Batch
from services.shared.engine.archives import join, summarize
from services.tools.command import progress
from services.tools.migrate.api import JetStream, StreamInfo, StreamState
from services.tools.migrate.download import download_messages


class Comparison(NamedTuple):
    """The count and hashes of the messages present on both sides."""

    messages: int
    source_hash: str
    target_hash: str


def compare(source: Iterator[Batch], target: Iterator[Batch], *, last_seq: int) -> Comparison:
    """Hash both sides up to `last_seq`."""
    sides = [
        (batch.entries[: summarize(batch.entries, after=last_seq).start] for batch in side) for side in (source, target)
    ]
    buffers, hashes, count = [b"", b""], [hashlib.sha256(), hashlib.sha256()], 0
    while all(buffers := [buffer or next(side, b"") for buffer, side in zip(buffers, sides, strict=True)]):
        joined = join(*buffers)
        count += summarize(joined[0].matched).messages
        for index, side in enumerate(joined):
            hashes[index].update(side.matched)
            buffers[index] = buffers[index][side.consumed :]
    return Comparison(count, *(digest.hexdigest() for digest in hashes))


async def verify(source: JetStream, target: JetStream, name: str, at_cutover: StreamState) -> bool:
    """Verify a stream and print the result.

    The target is live, so retention may have removed messages since the cut-over.
    """
    old, new = await source.stream(name), await target.stream(name)
    async with download_messages(source, old) as source_batches, download_messages(target, new) as target_batches:
        result = await asyncio.to_thread(compare, source_batches, target_batches, last_seq=at_cutover.last_seq)
    removed = at_cutover.messages - result.messages
    problem = ""
    if result.source_hash != result.target_hash:
        problem = f"the hashes differ: {result.source_hash} on the source, {result.target_hash} on the target"
    elif old.state.last_seq > at_cutover.last_seq and not old.changes_by_itself:
        problem = f"the source has stored {old.state.last_seq - at_cutover.last_seq} message(s) since the cut-over"
    elif removed and not _removes_messages(new):
        problem = f"{removed} message(s) are missing on one side, or were deleted since the cut-over"
    note = f"; {removed} removed since the cut-over" if removed else ""
    verdict = (
        f"FAILED, {problem}" if problem else f"{result.messages} messages equal, sha256 {result.target_hash}{note}"
    )
    progress(f"  {name}: {verdict}")
    return not problem


def _removes_messages(stream: StreamInfo) -> bool:
    options = ("max_msgs", "max_bytes", "max_age", "max_msgs_per_subject", "allow_rollup_hdrs", "allow_msg_ttl")
    return stream.config["retention"] != "limits" or any(stream.config.get(option, 0) > 0 for option in options)
