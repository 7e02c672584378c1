"""Which nodes a removal means, and when it is refused."""

import pytest
from msgspec.structs import replace

from natsfleet.jetstream_node.meta.removal import RemovalError, check_meta_quorum, may_lose_messages, select_leaving
from natsfleet.jetstream_node.meta.state_machine import MoveOrigin, StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.shared.system.removal import Removal

CONFIG = StreamConfig(name="S", num_replicas=3)
SETTLED = StreamAssignment(account="A", group=1, config=CONFIG, created="t", peers=(1, 2, 3))
MOVING = replace(SETTLED, move_index=9, previous_hosts=(3, 4, 5), origin=MoveOrigin(peers=(3, 4, 5), config=CONFIG))


def test_keep_leaves_the_other_clusters_of_a_supercluster_alone():
    members = {"east-0": 1, "east-1": 2, "west-0": 3}
    assert select_leaving(Removal(keep=("east-0",)), members=members, neighbours=["east-0", "east-1"], removed=[]) == {
        2
    }


def test_remaining_nodes_must_have_a_quorum():
    staying = {1: "n1", 2: "n2", 3: "n3"}
    check_meta_quorum(staying, {1, 2}.__contains__)
    with pytest.raises(RemovalError, match="first start or remove n2, n3"):
        check_meta_quorum(staying, {1}.__contains__)


@pytest.mark.parametrize(
    ("assignment", "down", "may_lose"),
    [
        (SETTLED, {3}, False),
        (SETTLED, {2, 3}, True),
        (replace(SETTLED, peers=(1, 2)), {2}, False),
        (replace(SETTLED, peers=(1,)), {1}, True),
        (MOVING, {1, 5}, False),
        (MOVING, {4, 5}, True),
        (MOVING, {1, 2}, True),
    ],
)
def test_messages_are_at_risk_if_the_dead_nodes_can_form_a_quorum(assignment, down, may_lose):
    assert may_lose_messages(assignment, set(assignment.hosts) - down) == may_lose
