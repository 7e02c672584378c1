"""Stores messages with their original sequences and timestamps, for a restore or an import."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from services.jetstream_node.accounts import Stream
from services.jetstream_node.configs import Config
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.subjects import short_hash
from services.shared.engine.archives import SequenceRange, Summary, summarize
from services.shared.wire.jetstream_errors import ErrorCode

HEADROOM_BYTES: Final = 8 << 20
MESSAGES_MAX: Final = 200_000
"""In one batch. A small message takes several times as much in the WAL as in an archive."""


class Loaded(NamedTuple):
    """The stream's totals after a batch."""

    last_seq: int
    messages: int


class SourcePosition(NamedTuple):
    """A source, by its index in the configuration, and the last origin sequence taken from it."""

    source: int
    seq: int


def check_batch_size(size: int, *, max_payload: int) -> None:
    """A batch becomes one Raft entry, and an oversized one would close the route that all accounts share. Raises Refusal."""
    if size > max_payload + HEADROOM_BYTES:
        raise Refusal(ErrorCode.BAD_REQUEST, f"a message or consumer state of about {size} bytes is too large; raise max_payload")


async def load_batch(keeping: Keeping, stream: Stream, entries: bytes, remove: Sequence[SequenceRange] = ()) -> Loaded:
    """Runs on the stream's leader and returns after the commit. A repeated batch changes nothing. Raises Refusal."""
    summary = summarize(entries)
    if summary.end < len(entries):
        raise Refusal(ErrorCode.BAD_REQUEST, "the batch has an incomplete message")
    if summary.messages > MESSAGES_MAX:
        raise Refusal(ErrorCode.BAD_REQUEST, f"a batch has at most {MESSAGES_MAX} messages")
    if summary.invalid_seq:
        raise Refusal(ErrorCode.BAD_REQUEST, f"message {summary.invalid_seq} has an invalid subject or sequence")
    if entries:
        await keeping.restore(stream.group, entries)
    sources = [position._asdict() for position in source_positions(stream.config, summary)]
    loaded = Loaded(**await keeping.order(stream.group, {"end_batch": {"remove": remove, "sources": sources}}))
    if loaded.last_seq < summary.last_seq:
        raise Refusal(ErrorCode.UNAVAILABLE, "the stream's leader changed before the batch was committed")
    return loaded


def source_positions(config: Config, summary: Summary) -> Iterator[SourcePosition]:
    """Where mirrors and sources continue. A header that fits several sources moves none, so no message is skipped."""
    if config["mirror"] is not None and summary.messages:
        yield SourcePosition(0, summary.last_seq)
    for key, seq in summary.sources.items():
        matches = [index for index, source in enumerate(config["sources"]) if key in _header_keys(source)]
        if len(matches) == 1:
            yield SourcePosition(matches[0], seq)


def _header_keys(source: Config) -> list[str]:
    """nats-server appends a hash of an external source's API prefix to its name; natsfleet does not."""
    filters = "\f".join(each.get("src") or ">" for each in source.get("subject_transforms") or ())
    api = (source.get("external") or {}).get("api")
    names = [source["name"], *([f"{source['name']}:{short_hash(api)}"] if api else [])]
    return [f"{name} {filters or source.get('filter_subject') or '>'}" for name in names]
