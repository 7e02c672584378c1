"""The indexes and totals of the registry agree with a scan after any series of changes."""

from __future__ import annotations

import gc
import json
import random

import pytest

from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.placement import NodeLoads
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.streams.subject_index import SubjectIndex
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.wire.go_json.encoding import to_json

NODES = (1, 2, 3)


def random_subject(rng: random.Random) -> str:
    tokens = ["a"] * rng.choice((0, 0, 7)) + rng.choices(("a", "b", "*"), k=rng.randint(1, 3))
    return ".".join(tokens + rng.choice(([], [], [">"])))


def random_entry(rng: random.Random) -> entries.MetaEntry:
    peers = tuple(rng.sample(NODES, rng.randint(1, 3)))
    config = StreamConfig(
        name=rng.choice("ABCDEF"),
        subjects=[random_subject(rng) for _ in range(rng.randint(0, 3))],
        max_bytes=rng.choice((-1, 10, 200)),
        num_replicas=len(peers),
        mirror=rng.choice((None, StreamSource(name="A", given_keys={"name": None}))),
    )
    changes: list[entries.MetaEntry] = [
        entries.CreateStream("A", config, "t", peers),
        entries.UpdateStream("A", config, peers),
        entries.DeleteStream("A", config.name),
    ]
    return rng.choice(changes)


@pytest.mark.parametrize("seed", range(5))
def test_indexes_follow_changes(seed: int) -> None:
    rng, account, machine = random.Random(seed), Account("A", 1, is_system=False, limits=None), MetaStateMachine()
    registry = Registry({1: account})
    for index in range(1, 300):
        if (change := machine.apply(index, random_entry(rng))) is not None:
            registry.apply(change)
        if index % 50 == 0:
            machine.restore(machine.snapshot())
        configs = [assignment.config for assignment in machine.by_group.values()]
        subject = random_subject(rng)
        assert account.stream_names("") == sorted(config.name for config in configs)
        assert account.stream_names(subject) == sorted(
            config.name for config in configs if any(overlap(subject, each) for each in config.subjects)
        )
        assert [stream.config for stream in account.mirrors_of("A")] == [each for each in configs if each.mirror]
        encoded = [json.loads(bytes(stream.encoded_config)) for stream in account.streams.values()]
        assert encoded == list(map(to_json, configs))
        for totals in (account.totals, registry.totals):
            assert totals.count(3) == sum(config.num_replicas == 3 for config in configs)
            reserved = sum(max(config.max_bytes, 0) * config.num_replicas for config in configs)
            assert totals.reserved("file", None, per_replica=False) == reserved
        for node in NODES:
            hosted = [assignment.config for assignment in machine.by_group.values() if node in assignment.peers]
            load = machine.loads.total_with(NodeLoads(), node)
            assert (load.streams, load.file_bytes) == (len(hosted), sum(max(each.max_bytes, 0) for each in hosted))


def test_search_that_would_be_quadratic_returns_all_streams() -> None:
    index, names = SubjectIndex(), {f"S{number}" for number in range(1000)}
    for name in names:
        index.add(name, [f"{name}.orders"])
    assert index.candidates(["*.other"]) == set()
    assert index.candidates(f"*.other{number}" for number in range(1000)) == names


def test_garbage_collector_visits_few_objects_for_a_stream() -> None:
    count, machine = 1000, MetaStateMachine()
    registry = Registry({1: Account("A", 1, is_system=False, limits=None)})
    gc.collect()
    gc.freeze()  # From here on, the objects of earlier tests are neither counted nor freed.
    for index in range(1, count + 1):
        config = StreamConfig(name=f"S{index}", subjects=[f"orders.{index}.>"])
        registry.apply(machine.apply(index, entries.CreateStream("A", config, "t")))
    gc.collect()
    # What remains are the lists of subjects and of sources, and the pair of account and stream.
    assert round(len(gc.get_objects()) / count) == 3
