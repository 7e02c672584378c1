"""Which peers a node with an unconverted store refuses, and that it converts nothing before it has heard them."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.conversion import ABSENT_NODES_TIMEOUT_S, Conversion
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.roster import Roster
from natsfleet.jetstream_node.meta.announcement import Announcement, decode_announcement
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.shared.wire.stored_formats import UPGRADE_PATHS

NAMES = {"name": "a", "server_id": "A", "cluster": "C", "domain": ""}
LOCAL = Announcement(
    node_id=1, storage_epoch=1, incarnation=1, memory_bytes=1, file_bytes=1, store_format_max=12, **NAMES
)
PEER = replace(LOCAL, node_id=2, name="b", server_id="B", is_member=True, store_format=12)


def build_conversion(*, marked_format=5, online=()):
    machine = SimpleNamespace(has_held_streams=True, store_format=5, nodes=dict.fromkeys((1, 2, 3)))
    meta = SimpleNamespace(machine=machine, marked_format=marked_format)
    nodes = SimpleNamespace(local=LOCAL, online_nodes=lambda: online)
    leaders = SimpleNamespace(local_id=1, leader_of=lambda group: 2)
    return Conversion(meta, nodes, leaders, Mock())


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"store_format_max": 11, "store_format": 11}, "b runs a release before 1.2.0"),
        ({"store_format_max": 11, "store_format": 0}, "b runs a release before 1.2.0"),
        ({"store_format": 11}, "b still writes stored format 11"),
        ({"store_format": 3, "cluster": "D", "guest_of": "C"}, "b still writes stored format 3"),
    ],
)
def test_refusal_names_the_cause_and_both_ways(changes, cause):
    peer = replace(PEER, **changes)
    assert build_conversion().find_refusal(peer) == f"{cause}, so this node cannot join it. {UPGRADE_PATHS}"
    assert build_conversion(marked_format=12).find_refusal(peer) == "", "that peer is merely behind"


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"store_format": 0},
        {"store_format": 5, "is_leaving": True},
        {"store_format": 5, "cluster": "D"},
        {"store_format": 5, "domain": "other"},
        {"store_format_max": 11, "is_member": False},
    ],
)
def test_harmless_peer_is_not_refused(changes):
    assert build_conversion().find_refusal(replace(PEER, **changes)) == ""


@pytest.mark.parametrize(("heard", "waits"), [((2, 3), [False, False]), ((2,), [True, False]), ((3,), [True, True])])
def test_conversion_waits_for_all_nodes_for_a_while_and_for_the_leader_for_good(heard, waits):
    conversion = build_conversion(online=[replace(PEER, node_id=node_id) for node_id in heard])
    assert [conversion.must_wait(waited_s=waited_s) for waited_s in (0, ABSENT_NODES_TIMEOUT_S)] == waits


async def test_new_node_cannot_be_admitted_before_it_has_heard_a_peer_of_a_recent_release():
    publisher = Mock()
    nodes = Membership(Roster(LOCAL), LeaderTracker(1), MetaStateMachine(), publisher, Mock(), Mock())

    def is_admissible():
        nodes.broadcast()
        return not decode_announcement(publisher.broadcast.call_args.args[1]).is_leaving

    assert not is_admissible()
    nodes.on_announcement(replace(PEER, store_format_max=11))
    assert not is_admissible() and not nodes.is_online(2)
    nodes.on_announcement(PEER)
    assert is_admissible()
