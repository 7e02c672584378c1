"""Compares a migrated stream with its source by SHA-256 over sequences, timestamps, subjects, headers and payloads."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, TypedDict

from natsfleet.shared.backup.reader import Batch
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.engine.native import drop_origin_identities, join_entries, summarize_entries
from natsfleet.shared.net.jetstream import StreamInfo, StreamState
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress
from natsfleet.tools.migrate.download import UnreadableError, Way, download_messages, list_ways
from natsfleet.tools.tasks import compute

_PREFERRED_WAYS: Final = (Way.CONSUMER, Way.SNAPSHOT, Way.GETS)
"""A copy uses a consumer only across a leafnode connection, or where nothing else can read the stream."""


class Verdict(TypedDict):
    """The result for one stream. `problem` is empty if both sides are equal."""

    stream: str
    messages: int
    sha256: str
    problem: str


class Comparison(NamedTuple):
    """The count and hashes of the messages present on both sides."""

    messages: int
    source_hash: str
    target_hash: str


class _Pass(NamedTuple):
    way: Way
    result: Comparison


def compare(source: Iterator[Batch], target: Iterator[Batch], *, last_seq: int) -> Comparison:
    """Hash both sides up to `last_seq`."""
    sides = [
        (batch.entries[: summarize_entries(batch.entries, after=last_seq).start] for batch in side)
        for side in (source, target)
    ]
    buffers, hashes, count = [b"", b""], [hashlib.sha256(), hashlib.sha256()], 0
    while all(buffers := [buffer or next(side, b"") for buffer, side in zip(buffers, sides, strict=True)]):
        joined = join_entries(*buffers)
        count += summarize_entries(joined[0].matched).messages
        for index, side in enumerate(joined):
            hashes[index].update(side.matched)
            buffers[index] = buffers[index][side.consumed :]
    return Comparison(count, *(digest.hexdigest() for digest in hashes))


async def verify(
    source: JetStream, target: JetStream, name: str, at_cutover: StreamState, *, is_return: bool = False
) -> Verdict:
    """Verify a stream and print the result.

    The source is read in a way that the copy did not use, or else in two ways, so that a fault of one cannot hide
    itself. The target is live, so retention may have removed messages since the cut-over. On the way back, a stream
    with sources is expected without their identities.
    """
    old, new = await source.stream(name), await target.stream(name)
    ways = sorted(list_ways(source, old), key=_PREFERRED_WAYS.index)
    is_rewritten = is_return and bool(old.config.get("sources"))
    compare_by = partial(_compare_by, source, target, name, last_seq=at_cutover.last_seq, is_rewritten=is_rewritten)
    way, result = await compare_by(ways)
    used, problem = [way], _find_problem(result, old, new, at_cutover)
    if not problem and (way is not Way.CONSUMER or source.may_cross_leafnode(old)):
        with suppress(UnreadableError):  # only one way can read this stream, which the output shows
            others = ways[ways.index(way) + 1 :]
            way, result = await compare_by(others)
            used, problem = [*used, way], _find_problem(result, old, new, at_cutover)
    removed = at_cutover.messages - result.messages
    note = f"; {removed} removed since the cut-over" if removed else ""
    equal = f"{result.messages} messages equal, sha256 {result.target_hash}{note}"
    progress(f"  {name}: FAILED, {problem}" if problem else f"  {name}: {equal}; read by {_list(used)}")
    return Verdict(stream=name, messages=result.messages, sha256=result.target_hash, problem=problem)


def _list(ways: Sequence[Way]) -> str:
    return " and ".join(way.value for way in ways)


async def _compare_by(
    source: JetStream, target: JetStream, name: str, ways: Sequence[Way], *, last_seq: int, is_rewritten: bool
) -> _Pass:
    async with (
        download_messages(source, await source.stream(name), ways=ways) as old,
        download_messages(target, await target.stream(name)) as new,
    ):
        rewritten = (batch._replace(entries=drop_origin_identities(batch.entries)) for batch in old.batches)
        expected = rewritten if is_rewritten else old.batches
        return _Pass(old.way, await compute(partial(compare, expected, new.batches, last_seq=last_seq)))


def _find_problem(result: Comparison, old: StreamInfo, new: StreamInfo, at_cutover: StreamState) -> str:
    if result.source_hash != result.target_hash:
        return f"the hashes differ: {result.source_hash} on the source, {result.target_hash} on the target"
    if old.state.last_seq > at_cutover.last_seq and not old.changes_by_itself:
        return (
            f"the source has stored {counted(old.state.last_seq - at_cutover.last_seq, 'message')} since the cut-over"
        )
    if (removed := at_cutover.messages - result.messages) and not removes_messages(new.config):
        return f"one side lacks {counted(removed, 'message')}, possibly because of deletions since the cut-over"
    return ""


def removes_messages(config: JsonObject) -> bool:
    """Return whether a stream can lose messages without a request to delete them."""
    options = ("max_msgs", "max_bytes", "max_age", "max_msgs_per_subject", "allow_rollup_hdrs", "allow_msg_ttl")
    return config["retention"] != "limits" or any(config.get(option, 0) > 0 for option in options)
