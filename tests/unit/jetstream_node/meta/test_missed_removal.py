"""A node restarts only for a removal that it has missed."""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.jetstream_node.meta.announcement import Announcement, decode_announcement
from natsfleet.jetstream_node.meta.bootstrap import has_missed_removal

LOCAL = Announcement(
    node_id=3,
    storage_epoch=1,
    incarnation=30,
    name="n3",
    server_id="N3",
    cluster="C",
    domain="",
    memory_bytes=0,
    file_bytes=0,
    meta_id=7,
)
LEADER = replace(LOCAL, node_id=1, incarnation=10, name="n1", leader=1, removed={3: 30})


def test_node_without_that_leader_has_missed_its_removal() -> None:
    assert decode_announcement(LEADER.encode()) == LEADER
    for leader in (0, 2, 3):
        assert has_missed_removal(replace(LOCAL, leader=leader), [LEADER], {})


def test_node_that_takes_part_in_its_removal_stays_out() -> None:
    assert not has_missed_removal(replace(LOCAL, leader=1), [LEADER], {})
    assert not has_missed_removal(LOCAL, [LEADER], {3: 30})


def test_removal_of_another_process_does_not_count() -> None:
    assert not has_missed_removal(replace(LOCAL, incarnation=31), [LEADER], {})
    assert not has_missed_removal(replace(LOCAL, meta_id=8), [LEADER], {})
