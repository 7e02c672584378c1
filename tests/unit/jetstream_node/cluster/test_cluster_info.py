"""The `cluster` object of API responses, and transferee selection."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.info import (
    ClusterContext,
    build_cluster_info,
    build_meta_info,
    build_move_info,
    format_group_name,
)
from natsfleet.jetstream_node.cluster.stepdown import choose_transferee
from natsfleet.jetstream_node.meta.state_machine import MoveOrigin, StreamAssignment
from natsfleet.jetstream_node.schema.config import ConsumerConfig, Placement, StreamConfig, count_consumer_replicas
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.engine.operations import RaftStatus
from natsfleet.shared.system.jetstream_status import ApiBacklog
from natsfleet.shared.wire.go_json.decoding import from_json
from tests.kit.json_values import returning_json
from tests.unit.jetstream_node.cluster.test_announcements import ONE, OTHER

CONTEXT = ClusterContext(cluster="C1", system_account="$SYS", name_of=lambda number: f"n{number}")


def make_follower(node: int, **overrides: Any) -> dict[str, Any]:
    return {"node": node, "lag": 0, "inactive_ns": 5, "alive": True, "current": True, **overrides}


def make_status(*others: dict[str, Any], leader: int = 1) -> RaftStatus:
    return from_json(
        {"leader": leader, "term": 1, "commit": 9, "applied": 9, "voters": [1, 2, 3], "followers": list(others)},
        RaftStatus,
    )


def test_leader_reports_follower_progress() -> None:
    status = make_status(make_follower(3, alive=False, current=False, lag=500, inactive_ns=7), make_follower(2))
    info = returning_json(build_cluster_info)(CONTEXT, status, group_name="S-R3F-x", since_ns=0)
    assert list(info) == [
        "name",
        "raft_group",
        "leader",
        "leader_since",
        "system_account",
        "traffic_account",
        "replicas",
    ]
    assert info["replicas"] == [
        {"name": "n2", "current": True, "active": 5, "peer": "44jzkV9D"},
        {"name": "n3", "current": False, "offline": True, "active": 7, "lag": 500, "peer": "BXScrY9i"},
    ]


def test_all_peers_are_listed_without_leader() -> None:
    info = returning_json(build_cluster_info)(CONTEXT, make_status(leader=0), group_name="S-R3F-x", since_ns=0)
    assert "leader" not in info
    assert [replica["name"] for replica in info["replicas"]] == ["n1", "n2", "n3"]


def test_meta_info_reports_size_and_quorum() -> None:
    status = make_status(make_follower(2), make_follower(3))
    info = returning_json(build_meta_info)(CONTEXT, status, nodes=[1, 2, 3], backlog=ApiBacklog(requests=2, infos=1))
    assert (info["pending"], info["pending_requests"], info["pending_infos"]) == (3, 2, 1)
    assert (info["leader"], info["cluster_size"], info["quorum_needed"]) == ("n1", 3, 2)


def test_moving_stream_reports_target() -> None:
    config = StreamConfig(name="S", num_replicas=1)
    assignment = StreamAssignment(account="A", group=1, config=config, created="t", peers=(2,))
    assert returning_json(build_move_info)(CONTEXT, assignment) is None
    move = returning_json(build_move_info)(
        CONTEXT, replace(assignment, origin=MoveOrigin(peers=(1,), config=config, started="u"))
    )
    assert move["created"] == "u"
    assert [replica["name"] for replica in move["replicas"]] == ["n2"]
    assert move["origin"] == {"replicas": 1}


def test_group_name_and_consumer_replicas() -> None:
    stream = StreamConfig(num_replicas=3)
    assert format_group_name("S", stream, 1, replicas=3).startswith("S-R3F-")
    ephemeral = ConsumerConfig()
    assert count_consumer_replicas(ephemeral, stream) == 1
    assert count_consumer_replicas(ephemeral, replace(stream, retention="workqueue")) == 3
    assert count_consumer_replicas(ConsumerConfig(durable_name="D"), stream) == 3


def test_stepdown_honors_placement() -> None:
    nodes = [ONE, replace(OTHER, tags=("az:2",))]
    assert choose_transferee(Placement(), nodes, leader=1) == 0
    assert choose_transferee(Placement(tags=["AZ:2"]), nodes, leader=1) == 2
    assert choose_transferee(Placement(preferred="n2"), nodes, leader=1) == 2


@pytest.mark.parametrize(
    ("placement", "text"),
    [
        (Placement(preferred="zz"), 'preferred server "zz" not known'),
        (Placement(preferred="n1"), 'preferred server "n1" is already leader'),
        (Placement(tags=["gpu"]), "no replacement peer connected"),
        (Placement(cluster="D"), "no replacement peer connected"),
    ],
)
def test_stepdown_rejects_ineligible_transferee(placement: Placement, text: str) -> None:
    with pytest.raises(ApiError, match=text):
        choose_transferee(placement, [ONE, OTHER], leader=1)
