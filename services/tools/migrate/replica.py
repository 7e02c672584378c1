"""Brings a staged stream on the target up to date with the source: messages, deletions and consumers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from services.jetstream_node.api.import_call import ImportBatch
from services.jetstream_node.backup.archive import entry
from services.jetstream_node.backup.consumers import ConsumerState, SequencePair
from services.jetstream_node.configs import Config
from services.shared.engine.archives import SequenceRange
from services.shared.wire.jetstream_errors import ErrorCode
from services.tools.command import progress
from services.tools.migrate.api import ConsumerInfo, JetStream, StreamInfo, StreamState
from services.tools.migrate.download import Meter, messages, saved_consumers

DELETED_LIST_MAX: Final = 1_000_000
"""With more interior deletes the server's list is too long, and the gaps are taken from the messages."""
RANGES_AT_ONCE: Final = 10_000


async def copy_messages(source: JetStream, target: JetStream, stream: StreamInfo) -> StreamState:
    """Continues after the target's last sequence, and returns its totals."""
    name, state = stream.name, stream.state
    loaded, meter = await target.load(name, ImportBatch()), Meter(f"{name}, written")
    if loaded.last_seq < state.last_seq:
        async with messages(source, stream, after=loaded.last_seq) as batches:
            for batch in batches:
                await target.load(name, ImportBatch(batch.entries))
                meter.add(len(batch.entries))
    # An entry without a subject only advances the sequence, past messages that are gone.
    skip = entry("", b"", seq=state.last_seq) if state.last_seq else b""
    front = state.first_seq - 1 if state.messages else state.last_seq
    loaded = await target.load(name, ImportBatch(skip, [SequenceRange(1, front)]))
    if state.num_deleted and (loaded.messages != state.messages or stream.changes_by_itself):
        gaps = await _gaps(source, stream)
        for start in range(0, len(gaps), RANGES_AT_ONCE):
            loaded = await target.load(name, ImportBatch(remove=gaps[start : start + RANGES_AT_ONCE]))
    return loaded


async def _gaps(source: JetStream, stream: StreamInfo) -> list[SequenceRange]:
    if stream.state.num_deleted <= DELETED_LIST_MAX:
        return ranges((await source.stream(stream.name, with_deleted=True)).state.deleted)
    gaps, last = [], 0
    async with messages(source, stream) as batches:
        for batch in batches:
            gaps += batch.summary.gaps
            last = batch.summary.last_seq
    return [*gaps, SequenceRange(last + 1, stream.state.last_seq)]


def ranges(sequences: Iterable[int]) -> list[SequenceRange]:
    """Joins adjacent sequences."""
    joined: list[SequenceRange] = []
    for seq in sorted(sequences):
        joined.append(SequenceRange(joined.pop().first if joined and joined[-1].last == seq - 1 else seq, seq))
    return joined


async def copy_consumers(target: JetStream, stream: str, configs: Mapping[str, Config]) -> None:
    """Gives the staged stream exactly these consumers, each newly created."""
    for name in await target.names(f"CONSUMER.NAMES.{stream}"):
        await target.find(object, f"CONSUMER.DELETE.{stream}.{name}", missing=ErrorCode.CONSUMER_NOT_FOUND)
    for name, config in configs.items():
        # natsfleet replicates a consumer with its stream.
        await target.call(
            f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config | {"num_replicas": 0}}
        )


async def consumer_states(
    source: JetStream, stream: StreamInfo, consumers: list[ConsumerInfo]
) -> dict[str, ConsumerState]:
    """Exact positions, except where the source does not tell which messages are pending."""
    # An interest stream keeps a message that reached max_deliver only as long as the consumer remembers it.
    is_interest = stream.config["retention"] == "interest" and stream.state.messages > 0
    needs_details = any(
        each.num_ack_pending or (is_interest and each.config.get("max_deliver", 0) > 0) for each in consumers
    )
    saved = (
        {name: each.state for name, each in (await saved_consumers(source, stream)).items()} if needs_details else {}
    )
    states = {}
    for each in consumers:
        if (state := saved.get(each.name)) is not None and (state.pending or state.redelivered):
            states[each.name] = state
        elif not each.num_ack_pending:
            states[each.name] = ConsumerState(each.delivered, each.ack_floor, pending={})
        else:
            floor = max(each.ack_floor.stream_seq, each.config.get("opt_start_seq", 0) - 1)
            rewound = SequencePair(each.ack_floor.consumer_seq, floor)
            states[each.name] = ConsumerState(rewound, rewound, pending={})
            progress(
                f"  warning: consumer {stream.name} > {each.name} has {each.num_ack_pending} unacknowledged message(s) that "
                f"the source does not list; it receives sequences {floor + 1} to {each.delivered.stream_seq} again"
            )
    return states
