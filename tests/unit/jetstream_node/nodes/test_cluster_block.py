"""Answers say who has a stream, in the words that tools know."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from services.jetstream_node.meta.machine import Origin, StreamRow
from services.jetstream_node.nodes.cluster_block import (
    Surroundings,
    block_of_absent,
    cluster_block,
    consumer_replicas,
    desired,
    group_name,
    meta_cluster,
)
from services.jetstream_node.nodes.heirs import heir
from services.jetstream_node.refusals import Refusal
from tests.unit.jetstream_node.nodes.test_node_hello import ONE, OTHER

AROUND = Surroundings(cluster="C1", system_account="$SYS", name_of=lambda number: f"n{number}")


def other(node: int, **members: Any) -> dict[str, Any]:
    return {"node": node, "lag": 0, "silent_ns": 5, "alive": True, "current": True, **members}


def view(*others: dict[str, Any], leader: int = 1) -> dict[str, Any]:
    return {"leader": leader, "term": 1, "commit": 9, "applied": 9, "voters": [1, 2, 3], "others": list(others)}


def test_the_leader_knows_how_the_others_are() -> None:
    seen = view(other(3, alive=False, current=False, lag=500, silent_ns=7), other(2))
    block = cluster_block(AROUND, seen, group_name="S-R3F-x", since_ns=0)
    assert list(block) == [
        "name", "raft_group", "leader", "leader_since", "system_account", "traffic_account", "replicas",
    ]  # fmt: skip
    assert block["replicas"] == [
        {"name": "n2", "current": True, "active": 5, "peer": "44jzkV9D"},
        {"name": "n3", "current": False, "offline": True, "active": 7, "lag": 500, "peer": "BXScrY9i"},
    ]


def test_without_a_leader_everybody_is_listed() -> None:
    block = cluster_block(AROUND, view(leader=0), group_name="S-R3F-x", since_ns=0)
    assert "leader" not in block
    assert [replica["name"] for replica in block["replicas"]] == ["n1", "n2", "n3"]
    assert block_of_absent(AROUND, [2])["replicas"][0]["offline"]


def test_monitoring_counts_the_nodes() -> None:
    shown = meta_cluster(AROUND, view(other(2), other(3)), nodes=[1, 2, 3])
    assert (shown["leader"], shown["cluster_size"], shown["quorum_needed"]) == ("n1", 3, 2)


def test_a_stream_that_moves_says_where() -> None:
    config = {"name": "S", "num_replicas": 1}
    row = StreamRow(account="A", group=1, config=config, created="t", peers=(2,))
    assert desired(AROUND, row) == {}
    told = desired(AROUND, replace(row, origin=Origin(peers=(1,), config=config, begun="u")))["desired"]
    assert told["created"] == "u"
    assert [replica["name"] for replica in told["replicas"]] == ["n2"]
    assert told["origin"] == {"replicas": 1}


def test_groups_and_consumers_are_counted_as_tools_expect() -> None:
    stream = {"storage": "file", "num_replicas": 3, "retention": "limits"}
    assert group_name("S", stream, 1, replicas=3).startswith("S-R3F-")
    ephemeral = {"durable_name": "", "num_replicas": 0}
    assert consumer_replicas(ephemeral, stream) == 1
    assert consumer_replicas(ephemeral, stream | {"retention": "workqueue"}) == 3
    assert consumer_replicas({"durable_name": "D", "num_replicas": 0}, stream) == 3


def test_who_steps_down_hands_over_to_whom_it_is_told() -> None:
    nodes = [ONE, replace(OTHER, tags=("az:2",))]
    assert heir({}, nodes, leader=1) == 0
    assert heir({"tags": ["AZ:2"]}, nodes, leader=1) == 2
    assert heir({"preferred": "n2"}, nodes, leader=1) == 2


@pytest.mark.parametrize(
    ("placement", "text"),
    [
        ({"preferred": "zz"}, 'preferred server "zz" not known'),
        ({"preferred": "n1"}, 'preferred server "n1" is already leader'),
        ({"tags": ["gpu"]}, "no replacement peer connected"),
        ({"cluster": "D"}, "no replacement peer connected"),
    ],
)
def test_nobody_is_told_to_lead_who_cannot(placement: dict[str, Any], text: str) -> None:
    with pytest.raises(Refusal, match=text):
        heir(placement, [ONE, OTHER], leader=1)
