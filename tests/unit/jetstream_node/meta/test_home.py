"""The choice of a meta group in a supercluster."""

import pytest

from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.entries import NodeRecord
from natsfleet.jetstream_node.meta.home import Adopt, DomainView, Wait, decide
from natsfleet.shared.role_link.info import RemoteCluster
from natsfleet.shared.wire.go_json.encoding import to_json

RECORD = {"storage_epoch": 1, "incarnation": 1, "tags": (), "memory_bytes": 1, "file_bytes": 1}
LED = {"is_member": True, "leader": 0xB1, "meta_id": 7}
DATA = {**LED, "has_data": True, "store_format": 12}


def node(name, **state):
    state = {"has_gateway": True, **RECORD, **state}
    return Announcement(node_id=int(name, 16), name=name, server_id=name, cluster=name[0].upper(), domain="", **state)


CASES = {
    "a new cluster joins": (node("b1"), [node("a1", **DATA)], Adopt("A")),
    "one node decides": (node("b2"), [node("b1"), node("a1", **DATA)], Wait),
    "the others follow it": (node("b2"), [node("b1", guest_of="C"), node("a1", **DATA)], Adopt("C")),
    "data beats the name": (node("b1"), [node("a1", **LED), node("c1", **DATA)], Adopt("C")),
    "a group with data stays": (node("b1", **DATA), [node("a1", **DATA), node("b2", guest_of="A")], None),
    "a wiped node stays with its cluster": (node("b1"), [node("b2", **DATA), node("a1", **DATA)], None),
    "the leader of an unused group moves": (node("b1", **LED), [node("a1", **LED)], Adopt("A")),
    "its followers wait for it": (node("b2", **LED), [node("a1", **LED)], Wait),
    "the first unused group stays": (node("b1", **LED), [node("c1", **LED)], None),
    "only the first cluster bootstraps": (node("b1", voted_for=1), [node("a1", voted_for=2)], Wait),
    "a cluster without a quorum delays none": (node("b1", voted_for=1), [node("a1")], None),
    "a guest never bootstraps": (node("b1", guest_of="A"), [], Wait),
    "an unfinalized group takes no guests": (node("b1"), [node("a1", **DATA | {"store_format": 11})], None),
    "a node without a gateway prevents joining": (
        node("b1"),
        [node("b2", has_gateway=False), node("a1", **DATA)],
        None,
    ),
    "a duplicate name prevents joining": (node("b1"), [node("a1", **DATA, members={0xB1: "A"})], None),
    "a wiped cluster returns": (node("b1"), [node("a1", **DATA, members={0xB1: "B"})], Adopt("A")),
    "a wiped cluster returns to the group that counts on it": (
        node("c1"),
        [node("a1", **DATA), node("d1", **DATA, guest_of="A"), node("b1", **DATA, members={0xB1: "B", 0xC1: "C"})],
        Adopt("B"),
    ),
    "a group spans clusters while its guests are offline": (
        node("c1"),
        [node("a1", **DATA), node("b1", **DATA, members={0xB1: "B", 0xD1: "D"})],
        Adopt("B"),
    ),
}


@pytest.mark.parametrize(("local", "others", "expected"), CASES.values(), ids=CASES)
def test_decision(local, others, expected):
    decision = decide(DomainView(local=local, others=others))
    assert expected in (decision, type(decision))


def test_cluster_joins_only_when_all_of_its_nodes_are_known_to_be_empty():
    assert isinstance(decide(DomainView(local=node("b1"), others=[node("a1", **DATA)], is_complete=False)), Wait)


@pytest.mark.parametrize(
    ("gateways", "waits"),
    [
        ([RemoteCluster("A")], True),
        ([RemoteCluster("A", is_connected=True), RemoteCluster("C")], False),
        ([RemoteCluster("A", is_connected=True, is_in_domain=True)], True),
    ],
)
def test_bootstrap_needs_a_majority_of_the_clusters(gateways, waits):
    assert isinstance(decide(DomainView(local=node("b1"), others=[], gateways=gateways)), Wait) == waits


def test_record_of_a_node_in_the_home_cluster_stays_in_format_1():
    assert "cluster" not in to_json(NodeRecord(node_id=1, name="a1", **RECORD))
