"""Decides what the meta state holds about a stream's consumers, for the time when all its hosts are offline.

See `docs/design/raft.md#the-meta-group`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from natsfleet.jetstream_node.meta.entries import ConsumerRecord
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine, StreamAssignment
from natsfleet.jetstream_node.streams.registry import Consumer
from natsfleet.shared.wire.json_text import encode_json

RECORD_BYTES_MAX: Final = 64 * 1024
"""Every node holds every record. This is enough for about a thousand consumers."""


def is_recorded(machine: MetaStateMachine, assignment: StreamAssignment) -> bool:
    """Return whether a stream needs a record, because the meta group can have a leader while all its hosts are down."""
    return 2 * len(assignment.hosts) < len(machine.nodes)


def build_record(consumers: Iterable[Consumer], *, bytes_max: int) -> ConsumerRecord | None:
    """Return the record of the consumers that do not expire by themselves, or None if it would be too large."""
    record: ConsumerRecord = {}
    size = 0
    for consumer in consumers:
        config = consumer.config
        if not config.direct and (config.durable_name or not config.inactive_threshold):
            record[consumer.name] = consumer.created
            size += len(encode_json([consumer.name, consumer.created]))
            if size > bytes_max:
                return None
    return record
