"""Reconciliation steps converge on the assignment from any replica state."""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.jetstream_node.meta.state_machine import MoveOrigin, StreamAssignment
from natsfleet.jetstream_node.replicas.steps import ReplicaState, Step, next_step
from natsfleet.jetstream_node.schema.config import StreamConfig

ASSIGNMENT = StreamAssignment(
    account="A", group=1, config=StreamConfig(name="S"), created="t", peers=(1, 2, 3), version=5
)


def run_steps(assignment: StreamAssignment | None, replica: ReplicaState, *, is_leader: bool = False) -> list[Step]:
    """Return the steps that node 1 runs until it converges, assuming that each one succeeds."""
    steps: list[Step] = []
    replica.is_leader = is_leader
    while (step := next_step(assignment, replica, local_id=1)) is not None:
        steps.append(step)
        match step:
            case Step.OPEN:
                replica.on_disk = replica.is_open = True
            case Step.REMOVE:
                replica.on_disk = replica.is_open = False
            case Step.CONFIGURE:
                assert assignment is not None
                replica.version = assignment.version
            case Step.MOVE:
                assert assignment is not None
                replica.requested_move = replica.completed_move = assignment.move_index
            case Step.SETTLE:
                assignment = replace(assignment, move_index=0, previous_hosts=()) if assignment is not None else None
            case Step.SERVE | Step.LEAVE:
                replica.is_serving = step is Step.SERVE
    return steps


def test_peers_open_and_leader_serves() -> None:
    assert run_steps(ASSIGNMENT, ReplicaState()) == [Step.OPEN]
    assert run_steps(ASSIGNMENT, ReplicaState(), is_leader=True) == [Step.OPEN, Step.CONFIGURE, Step.SERVE]
    assert run_steps(replace(ASSIGNMENT, peers=(2, 3)), ReplicaState()) == []


def test_former_leader_stops_serving() -> None:
    replica = ReplicaState()
    run_steps(ASSIGNMENT, replica, is_leader=True)
    assert run_steps(ASSIGNMENT, replica) == [Step.LEAVE]


def test_reelected_leader_restarts_serving() -> None:
    replica = ReplicaState()
    run_steps(ASSIGNMENT, replica, is_leader=True)
    replica.lost_leadership = True
    assert next_step(ASSIGNMENT, replica, local_id=1) is Step.LEAVE


def test_only_leader_applies_config_update() -> None:
    replica = ReplicaState()
    run_steps(ASSIGNMENT, replica)
    newer = replace(ASSIGNMENT, version=6)
    assert run_steps(newer, replica) == []
    assert run_steps(newer, replica, is_leader=True) == [Step.CONFIGURE, Step.SERVE]


def test_deleted_stream_stops_before_removal() -> None:
    replica = ReplicaState()
    run_steps(ASSIGNMENT, replica, is_leader=True)
    assert run_steps(None, replica, is_leader=True) == [Step.LEAVE, Step.REMOVE]


def test_move_is_started_and_completed_once() -> None:
    replica = ReplicaState()
    run_steps(ASSIGNMENT, replica, is_leader=True)
    moving = replace(ASSIGNMENT, peers=(1, 4, 5), previous_hosts=(1, 2, 3), move_index=9)
    assert run_steps(moving, replica, is_leader=True) == [Step.MOVE, Step.SETTLE]
    moved_away = replace(ASSIGNMENT, peers=(4, 5), previous_hosts=(1, 2, 3), move_index=10)
    assert run_steps(moved_away, replica) == [Step.LEAVE]
    assert run_steps(replace(moved_away, previous_hosts=(), move_index=0), replica) == [Step.REMOVE]


def test_move_that_lacks_a_peer_waits_unless_the_leaving_node_was_removed() -> None:
    replica, config = ReplicaState(), StreamConfig(name="S", num_replicas=3)
    run_steps(ASSIGNMENT, replica, is_leader=True)
    origin = MoveOrigin(peers=(1, 2, 3), config=config)
    short = replace(ASSIGNMENT, config=config, peers=(1, 2), previous_hosts=(1, 2, 3), move_index=9, origin=origin)
    assert next_step(short, replica, local_id=1) is None
    assert next_step(short, replica, local_id=1, removed={3}) is Step.MOVE
    assert next_step(replace(short, peers=(1, 2, 4)), replica, local_id=1) is Step.MOVE


def test_stream_is_not_served_during_restore() -> None:
    assert run_steps(replace(ASSIGNMENT, restorer=3), ReplicaState(), is_leader=True) == [Step.OPEN, Step.CONFIGURE]


def test_failed_open_is_not_retried() -> None:
    replica = ReplicaState()
    replica.on_disk, replica.open_error = True, "damaged"
    assert run_steps(ASSIGNMENT, replica) == []
    assert run_steps(None, replica) == [Step.REMOVE]
