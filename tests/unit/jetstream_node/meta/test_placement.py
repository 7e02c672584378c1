"""Stream placement by load, tags, capacity and liveness."""

from __future__ import annotations

from typing import Any

import pytest

from natsfleet.jetstream_node.meta.placement import Candidate, list_absent, select_peers
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.go_json.decoding import from_json


def node(node_id: int, *tags: str, **overrides: Any) -> Candidate:
    defaults = {"cluster": "C", "is_online": True, "streams": 0, "memory_bytes": 100, "file_bytes": 100}
    return Candidate(node_id=node_id, name=f"n{node_id}", tags=tags, **defaults | overrides)


def stream(replicas: int, **overrides: Any) -> StreamConfig:
    return from_json(
        {"num_replicas": replicas, "placement": None, "max_bytes": -1, "storage": "file", **overrides}, StreamConfig
    )


def placement_error(config: StreamConfig, *nodes: Candidate, **options: Any) -> str:
    with pytest.raises(ApiError) as raised:
        select_peers(config, nodes, **options)
    assert raised.value.err_code == 10005
    return raised.value.description.removeprefix("no suitable peers for placement")


def test_least_loaded_nodes_are_preferred() -> None:
    assert select_peers(stream(2), [node(1, streams=5), node(2, streams=1), node(3)]) == (3, 2)


def test_node_with_a_stalled_disk_is_the_last_online_choice() -> None:
    nodes = [node(1, is_stalled=True), node(2, streams=9), node(3, is_online=False)]
    assert select_peers(stream(3), nodes) == (2, 1, 3)


def test_tags_match_case_insensitively() -> None:
    nodes = [node(1, "az:1", "SSD"), node(2, "az:2")]
    assert select_peers(stream(1, placement={"tags": ["ssd"]}), nodes) == (1,)
    assert select_peers(stream(1, placement={"tags": ["!ssd"]}), nodes) == (2,)
    assert placement_error(stream(1, placement={"tags": ["gpu"]}), *nodes) == ", tags not matched ['gpu']"
    # Only the first mismatching tag of each node is reported.
    error = placement_error(stream(1, placement={"tags": ["!a", "x", "y"]}), node(1, "a"), node(2, "b"))
    assert error == ", tags not matched ['x'], tags excluded ['a']"
    assert placement_error(stream(1, placement={"cluster": "D"}), *nodes) == ""
    assert placement_error(stream(1), node(1, "!jetstream")) == ", exclude tag set"


def test_too_few_nodes_gives_no_detail() -> None:
    assert placement_error(stream(5), node(1), node(2), node(3)) == ""


def test_insufficient_storage() -> None:
    assert placement_error(stream(1, max_bytes=101), node(1)) == ", insufficient storage"
    assert select_peers(stream(1, max_bytes=101), [node(1), node(2, file_bytes=200)]) == (2,)


def test_quorum_must_be_online() -> None:
    offline = {"is_online": False}
    assert select_peers(stream(3), [node(1, **offline), node(2), node(3)]) == (2, 3, 1)
    assert placement_error(stream(3), node(1, **offline), node(2, **offline), node(3)) == ", peer offline"


def test_unique_tag_spreads_replicas() -> None:
    nodes = [node(1, "az:1"), node(2, "az:1"), node(3, "az:2"), node(4)]
    assert select_peers(stream(2), nodes, unique_tag="az:") == (1, 3)
    assert placement_error(stream(3), *nodes, unique_tag="az:") == ", server tag not unique"
    assert select_peers(stream(2, placement={"tags": ["az:1"]}), nodes, unique_tag="az:") == (1, 2)


def test_current_peers_are_kept() -> None:
    nodes = [node(1), node(2, streams=9), node(3, streams=9), node(4, is_online=False)]
    assert select_peers(stream(2), nodes, current_peers=(3, 2)) == (3, 2)
    assert select_peers(stream(1), nodes, current_peers=(3, 2)) == (3,)
    assert select_peers(stream(3), nodes, current_peers=(4, 3, 2)) == (3, 2, 1)


@pytest.mark.parametrize(
    ("settled", "peers", "online", "absent"),
    [
        ((1,), (1, 2, 3), {1, 2}, (3,)),
        ((1,), (1, 2, 3), {1}, ()),
        ((1, 2, 3), (1, 2, 4), {1, 2}, (4,)),
        ((1, 2, 3), (1, 2, 4), {1, 2, 3}, ()),
        ((1, 2, 3), (4, 5, 6), {1, 2, 4, 5}, (6,)),
    ],
)
def test_move_goes_on_without_a_node_only_if_it_keeps_a_quorum_and_its_working_replicas(
    settled: tuple[int, ...], peers: tuple[int, ...], online: set[int], absent: tuple[int, ...]
) -> None:
    assert list_absent(peers, settled, online.__contains__) == absent
