"""The record of a stream's consumers in the meta state."""

from __future__ import annotations

import json

from natsfleet.jetstream_node.consumers.records import build_record
from natsfleet.jetstream_node.meta.entries import CreateStream, DeleteConsumer, RecordConsumers, decode_entry
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.streams.registry import Consumer
from natsfleet.shared.wire.go_json.encoding import encode_struct


def test_record_leaves_out_expiring_consumers_and_has_a_limit() -> None:
    consumers = [
        Consumer("durable", ConsumerConfig(durable_name="durable", inactive_threshold=1), "t1"),
        Consumer("ephemeral", ConsumerConfig(inactive_threshold=1), "t2"),
    ]
    assert build_record(consumers, bytes_max=100) == {"durable": "t1"}
    assert build_record(consumers, bytes_max=10) is None


def test_deletion_survives_snapshots_and_ends_when_the_consumer_is_gone() -> None:
    machine = MetaStateMachine()
    machine.apply(1, CreateStream("A", StreamConfig(name="S"), "t"))
    assert "consumers" not in json.loads(machine.snapshot())["streams"][0]  # earlier releases refuse the key

    def apply(entry: RecordConsumers | DeleteConsumer) -> None:
        machine.apply(machine.applied + 1, decode_entry(json.loads(encode_struct(entry))))
        machine.restore(machine.snapshot())

    apply(RecordConsumers(1, {"C": "t1"}))
    apply(DeleteConsumer(1, "C", "t1"))
    for entry in (RecordConsumers(1, {"C": "t1", "D": "t2"}), RecordConsumers(1, too_many=True)):
        apply(entry)
        assert machine.by_group[1].consumers == entry.consumers
        assert machine.by_group[1].has_unrecorded_consumers == entry.too_many
        assert machine.by_group[1].has_deleted("C", "t1")
        assert not machine.by_group[1].has_deleted("C", "t3")
    apply(RecordConsumers(1, {"C": "t3"}))
    assert not machine.by_group[1].deleted_consumers
