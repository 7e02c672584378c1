"""The meta state machine."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.jetstream_node.meta.entries import MetaEntry, decode_entry
from natsfleet.jetstream_node.meta.state_machine import (
    STREAMS_PER_STEP,
    AssignmentChange,
    MetaStateMachine,
    Seat,
    SnapshotReader,
    StreamAssignment,
)
from tests.kit.call_counts import count_calls


def create_entry(name: str, account: str = "A", **extra: Any) -> MetaEntry:
    return decode_entry({"create": {"account": account, "config": {"name": name}, "created": "t", **extra}})


def update_entry(name: str, **extra: Any) -> MetaEntry:
    return decode_entry({"update": {"account": "A", "config": {"name": name, "max_msgs": 5}, **extra}})


def delete_entry(name: str) -> MetaEntry:
    return decode_entry({"delete": {"account": "A", "name": name}})


def node_entry(number: int, start: int = 1) -> MetaEntry:
    params = {"number": number, "life": 1, "start": start, "name": f"n{number}", "tags": ["a"]}
    return decode_entry({"node": params | {"memory_bytes": 1, "file_bytes": 1}})


def groups(machine: MetaStateMachine) -> dict[tuple[str, str], int]:
    return {key: assignment.group for key, assignment in machine.assignments.items()}


def after(change: AssignmentChange | None) -> StreamAssignment:
    assert change is not None and change.after is not None
    return change.after


def test_group_ids_are_not_reused() -> None:
    machine = MetaStateMachine()
    for index, entry in enumerate(
        [create_entry("S"), create_entry("T"), delete_entry("S"), create_entry("S")], start=1
    ):
        assert machine.apply(index, entry) is not None
    assert groups(machine) == {("A", "T"): 2, ("A", "S"): 3}
    assert [group for group in range(1, 5) if machine.was_deleted(group)] == [1]


def test_duplicate_entries_are_ignored() -> None:
    machine = MetaStateMachine()
    machine.apply(1, create_entry("S"))
    assert machine.apply(1, create_entry("S")) is None
    assert machine.apply(2, create_entry("S")) is None
    assert machine.apply(3, delete_entry("T")) is None
    assert machine.applied == 3


def test_update_keeps_group_and_peers() -> None:
    machine = MetaStateMachine()
    machine.apply(1, create_entry("S", peers=[7], birth=[[7, 1]]))
    assignment = after(machine.apply(2, update_entry("S")))
    assert (assignment.group, assignment.created, assignment.config.max_msgs, assignment.version) == (1, "t", 5, 2)
    assert (assignment.peers, assignment.initial_voters, assignment.move_index) == ((7,), ((7, 1),), 0)


def test_old_and_new_peers_host_moving_stream() -> None:
    machine = MetaStateMachine()
    machine.apply(1, create_entry("S", peers=[1, 2], birth=[[1, 1], [2, 1]]))
    assignment = after(machine.apply(2, update_entry("S", peers=[2, 3], begun="u")))
    assert (assignment.peers, assignment.hosts, assignment.initial_voters, assignment.move_index) == (
        (2, 3),
        (2, 3, 1),
        ((1, 1), (2, 1)),
        2,
    )
    assignment = after(machine.apply(3, update_entry("S", peers=[1, 2])))
    assert (assignment.peers, assignment.hosts, assignment.move_index) == ((1, 2), (1, 2, 3), 3)
    assert assignment.origin is not None and (assignment.origin.peers, assignment.origin.started) == ((1, 2), "u")
    settled = {"account": "A", "name": "S"}
    assert machine.apply(4, decode_entry({"settled": settled | {"order": 2}})) is None
    assignment = after(machine.apply(5, decode_entry({"settled": settled | {"order": 3}})))
    assert (assignment.hosts, assignment.move_index, assignment.origin) == ((1, 2), 0, None)


def test_add_and_remove_nodes() -> None:
    machine = MetaStateMachine()
    machine.apply(1, node_entry(1))
    machine.apply(2, node_entry(2))
    machine.apply(3, node_entry(2, start=5))
    assert (sorted(machine.nodes), machine.membership_index) == ([1, 2], 2)
    machine.apply(4, decode_entry({"remove_node": {"number": 2}}))
    assert (sorted(machine.nodes), machine.membership_index, machine.removed) == ([1], 4, {2: 5})
    machine.apply(5, node_entry(2, start=6))
    assert (sorted(machine.nodes), machine.membership_index, machine.removed) == ([1, 2], 5, {})


def test_snapshot_round_trip() -> None:
    machine, restored = MetaStateMachine(), MetaStateMachine()
    entries = [
        create_entry("S"),
        delete_entry("S"),
        create_entry("T", peers=[1, 2], birth=[[1, 1], [2, 1]]),
        update_entry("T", peers=[2, 3]),
        node_entry(1),
        node_entry(2),
        decode_entry({"remove_node": {"number": 2}}),
    ]
    for index, entry in enumerate(entries, start=1):
        machine.apply(index, entry)
    restored.restore(machine.snapshot())
    for replica in (machine, restored):
        replica.apply(8, create_entry("U", "B"))
    assert groups(machine) == groups(restored) == {("A", "T"): 2, ("B", "U"): 3}
    assert (machine.assignments, machine.nodes, machine.removed) == (
        restored.assignments,
        restored.nodes,
        restored.removed,
    )
    assert machine.membership_index == restored.membership_index == 7


def build_machine(streams: int) -> MetaStateMachine:
    machine = MetaStateMachine()
    for index in range(1, streams + 1):
        machine.apply(index, create_entry(f'S{index}"], {{'))
    return machine


def test_step_of_a_snapshot_does_not_grow_with_its_streams() -> None:
    calls = []
    for steps in (1, 2, 20):
        text = build_machine(steps * STREAMS_PER_STEP).snapshot()
        reader = SnapshotReader(text)
        calls.append(max(count_calls(reader.read_step) for _ in range(steps)))
        calls.append(count_calls(reader.finish))
        (restored := MetaStateMachine()).install(reader)
        assert restored.snapshot() == text
    assert calls[2:4] == calls[4:]


def test_snapshot_in_another_layout_is_read_whole() -> None:
    machine, restored = build_machine(3), MetaStateMachine()
    restored.restore(json.dumps(json.loads(machine.snapshot()), indent=1, sort_keys=True))
    assert restored.snapshot() == machine.snapshot()


@pytest.mark.parametrize("end", [-1, -300, 100, 5])
def test_truncated_snapshot_changes_nothing(end: int) -> None:
    machine = build_machine(2)
    before = machine.snapshot()
    with pytest.raises(ValueError, match=r"Expecting|Unterminated"):
        machine.restore(build_machine(3).snapshot()[:end])
    assert machine.snapshot() == before


def test_legacy_streams_belong_to_legacy_node() -> None:
    machine = MetaStateMachine()
    old = '{"account": "A", "group": 1, "config": {"name": "S"}, "created": "t"}'
    machine.restore(f'{{"version": 1, "applied": 1, "next_group": 2, "streams": [{old}]}}')
    assert machine.assignments["A", "S"].peers == (1,)


def test_unknown_entry_is_rejected() -> None:
    with pytest.raises(ValueError, match="unknown meta entry"):
        MetaStateMachine().apply(1, decode_entry({"other": {}}))


@pytest.mark.parametrize("is_restored", [False, True])
def test_snapshot_encodes_no_stream_again(is_restored: bool) -> None:
    calls = []
    for count in (1, 200):
        machine = MetaStateMachine()
        for index in range(1, count + 1):
            machine.apply(index, create_entry(f"S{index}"))
        expected = machine.snapshot()
        if is_restored:
            (machine := MetaStateMachine()).restore(expected)
        calls.append(count_calls(machine.snapshot))
        assert machine.snapshot() == expected
    assert calls[0] == calls[1]


def test_node_that_leaves_a_stream_never_gets_the_same_seat_again() -> None:
    machine = MetaStateMachine()

    def apply(entry: MetaEntry) -> AssignmentChange | None:
        return machine.apply(machine.applied + 1, entry)

    def move(peers: list[int], absent: list[int]) -> tuple[Seat, ...]:
        order = after(apply(update_entry("S", peers=peers, absent=absent))).move_index
        return after(apply(decode_entry({"settled": {"account": "A", "name": "S", "order": order}}))).seats

    for entry in (*map(node_entry, (1, 2, 3)), decode_entry({"nothing": {"store_format": 12}})):
        apply(entry)
    apply(create_entry("S", peers=[1, 3], birth=[[1, 1], [3, 1]]))
    assert move([1, 2], []) == (Seat(1, 1),)
    assert move([1, 2, 3], [3]) == (Seat(1, 1), Seat(3, 1, since=8))
    assert move([1, 2], []) == (Seat(1, 1),)
    assert move([1, 2, 3], [3]) == (Seat(1, 1), Seat(3, 1, since=12))
