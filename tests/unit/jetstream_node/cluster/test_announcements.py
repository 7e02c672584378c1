"""Peer announcements and liveness tracking."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.roster import OFFLINE_AFTER_NS, Roster
from natsfleet.jetstream_node.meta.announcement import Announcement, decode_announcement, derive_node_id

ONE = Announcement(
    node_id=1,
    storage_epoch=7,
    incarnation=3,
    name="n1",
    server_id="N1",
    cluster="C",
    domain="",
    tags=("az:1",),
    memory_bytes=1,
    file_bytes=2,
)
OTHER = replace(ONE, node_id=2, name="n2", server_id="N2")


def test_announcement_round_trip() -> None:
    assert decode_announcement(ONE.encode()) == ONE


@pytest.mark.parametrize("changed", [{"number": 0}, {"number": "1"}, {"tags": [1]}, {"knows": 1}, {"name": 1}])
def test_malformed_announcement_is_ignored(changed: dict[str, object]) -> None:
    assert decode_announcement(json.dumps(json.loads(ONE.encode()) | changed).encode()) is None
    assert decode_announcement(b"[") is None


@pytest.mark.parametrize("name", ["number", "life", "start", "memory_bytes", "follows", "leader", "meta_id"])
@pytest.mark.parametrize("value", [-1, 1 << 64])
def test_announcement_with_a_number_out_of_range_is_ignored(name: str, value: int) -> None:
    assert decode_announcement(json.dumps(json.loads(ONE.encode()) | {name: value}).encode()) is None


def test_silent_or_lost_peer_is_offline() -> None:
    roster = Roster(ONE)
    assert roster.update(OTHER, 0)
    assert not roster.update(OTHER, 1)
    assert [announcement.name for announcement in roster.online_nodes(1)] == ["n1", "n2"]
    assert not roster.is_online(2, 1 + OFFLINE_AFTER_NS)
    roster.mark_offline(2)
    assert not roster.is_online(2, 1)
    assert roster.is_online(1, 1 + OFFLINE_AFTER_NS)


def test_other_clusters_are_ignored() -> None:
    roster = Roster(ONE)
    assert not roster.update(replace(OTHER, cluster="D"), 0)
    assert not roster.update(replace(OTHER, domain="edge"), 0)
    assert not roster.peers()


def test_node_id_is_deterministic() -> None:
    assert derive_node_id("n1") == derive_node_id("n1") != derive_node_id("n2")
    assert 0 < derive_node_id("n1") < 1 << 32


def test_announcements_of_other_releases_are_accepted() -> None:
    """During a rolling upgrade, peers may send extra fields or omit optional ones."""
    payload = json.loads(ONE.encode())
    assert decode_announcement(json.dumps(payload | {"mood": "fine"}).encode()) == ONE
    del payload["leaves"]
    assert decode_announcement(json.dumps(payload).encode()) == ONE
    del payload["number"]
    assert decode_announcement(json.dumps(payload).encode()) is None
