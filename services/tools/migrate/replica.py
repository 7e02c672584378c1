"""Brings a staged stream on the target up to date with the source: messages, deletions and consumers."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

from natsfleet.shared.backup.archive import encode_entry
from natsfleet.shared.backup.consumers import ConsumerState
from natsfleet.shared.backup.requests import ImportBatch, RemovedRange
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.engine.commands import SequenceRange
from natsfleet.shared.net.jetstream import ConsumerInfo, StreamInfo, StreamState
from natsfleet.shared.process.command_line import ProgressBar
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import ORDER_KEY, SequencePair
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress
from natsfleet.tools.migrate.download import download_consumers, download_messages
from natsfleet.tools.staging import define_consumers, load

DELETED_LIST_MAX: Final = 1_000_000
"""Above this many interior deletes, gaps are derived from the messages instead of the server's list."""
DELETED_ENTRY_BYTES: Final = 32
RANGES_PER_BATCH: Final = 10_000


async def copy_messages(source: JetStream, target: JetStream, stream: StreamInfo) -> StreamState:
    """Copy the messages after the target's last sequence, apply deletions and return the target's totals."""
    name, state = stream.name, stream.state
    loaded = await load(target, name, ImportBatch())
    if loaded.last_seq < state.last_seq:
        async with download_messages(source, stream, after=loaded.last_seq) as download:
            with ProgressBar(f"{name}, written", total=state.last_seq - loaded.last_seq) as bar:
                for batch in download.batches:
                    await load(target, name, ImportBatch(batch.entries))
                    bar.update(batch.summary.last_seq - loaded.last_seq)
    # An entry without a subject only advances the sequence past deleted messages.
    skip = encode_entry("", b"", seq=state.last_seq) if state.last_seq else b""
    front = state.first_seq - 1 if state.messages else state.last_seq
    loaded = await load(target, name, ImportBatch(skip, [RemovedRange(1, front)]))
    if state.num_deleted and (loaded.messages != state.messages or stream.changes_by_itself):
        gaps = [RemovedRange(gap.first, gap.last) for gap in await _find_gaps(source, stream)]
        for start in range(0, len(gaps), RANGES_PER_BATCH):
            loaded = await load(target, name, ImportBatch(remove=gaps[start : start + RANGES_PER_BATCH]))
    return loaded


async def _find_gaps(source: JetStream, stream: StreamInfo) -> list[SequenceRange]:
    fitting = source.client.info.max_payload // DELETED_ENTRY_BYTES if source.may_cross_leafnode(stream) else math.inf
    if stream.state.num_deleted <= min(DELETED_LIST_MAX, fitting):
        return merge_ranges((await source.stream(stream.name, with_deleted=True)).state.deleted)
    gaps, last = [], 0
    async with download_messages(source, stream) as download:
        for batch in download.batches:
            gaps += batch.summary.gaps
            last = batch.summary.last_seq
    return [*gaps, SequenceRange(last + 1, stream.state.last_seq)]


def merge_ranges(sequences: Iterable[int]) -> list[SequenceRange]:
    """Merge consecutive sequences into ranges."""
    joined: list[SequenceRange] = []
    for seq in sorted(sequences):
        joined.append(SequenceRange(joined.pop().first if joined and joined[-1].last == seq - 1 else seq, seq))
    return joined


async def copy_consumers(target: JetStream, stream: str, configs: Mapping[str, JsonObject]) -> None:
    """Replace all consumers of the staged stream with these."""
    for name in await target.names(f"CONSUMER.NAMES.{stream}"):
        if name not in configs:
            await target.delete_consumer(stream, name)
    # natsfleet replicates a consumer with its stream.
    await define_consumers(target, stream, {name: config | {"num_replicas": 0} for name, config in configs.items()})


async def fetch_consumer_states(
    source: JetStream, stream: StreamInfo, consumers: list[ConsumerInfo]
) -> dict[str, ConsumerState]:
    """Return each consumer's position. Rewind to the ack floor if the source does not list the pending messages."""
    # An interest stream retains a message that reached max_deliver only while the consumer's state still lists it.
    is_interest = stream.config["retention"] == "interest" and stream.state.messages > 0
    needs_details = any(
        _may_have_gaps(consumer) or (is_interest and consumer.config.get("max_deliver", 0) > 0)
        for consumer in consumers
    )
    saved = (
        {name: consumer.state for name, consumer in (await download_consumers(source, stream)).items()}
        if needs_details
        else {}
    )
    states = {}
    for consumer in consumers:
        if (state := saved.get(consumer.name)) is not None and (state.pending or state.redelivered or state.ordered):
            states[consumer.name] = state
        elif not _may_have_gaps(consumer):
            states[consumer.name] = ConsumerState(consumer.delivered, consumer.ack_floor, pending={})
        else:
            floor = max(consumer.ack_floor.stream_seq, consumer.config.get("opt_start_seq", 0) - 1)
            rewound = SequencePair(consumer.ack_floor.consumer_seq, floor)
            states[consumer.name] = ConsumerState(rewound, rewound, pending={})
            progress(
                f"  warning: consumer {stream.name} > {consumer.name} has "
                f"{counted(consumer.num_ack_pending, 'unacknowledged message')} that the source does not list; "
                f"it will receive sequences {floor + 1} to {consumer.delivered.stream_seq} again"
            )
    return states


def _may_have_gaps(consumer: ConsumerInfo) -> bool:
    """Return whether messages before the last delivered one are still due. An ordered consumer passes over some."""
    is_ordered = ORDER_KEY in consumer.config.get("metadata", {})
    return consumer.num_ack_pending > 0 or (is_ordered and consumer.ack_floor != consumer.delivered)
