"""Route registration, cluster name negotiation and gossip."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.cluster.routes.mesh import Action, ClearInterest, Dial, Drop, Mesh, SendLine
from natsfleet.shared.cluster.routes.pool import FIRST_SLOT, PoolConfig, RouteKey
from natsfleet.shared.cluster.routes.protocol import parse_info
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.unit.shared.cluster.routes.factories import info_of, local_server, peer

POOLING = PoolConfig(size=3, pinned=("P", "$SYS"), accounts=frozenset({"P", "$SYS", "X"}))


def sent_lines(actions: list[Action]) -> list[SendLine]:
    """Assert that all actions are `SendLine` and return them."""
    assert all(isinstance(action, SendLine) for action in actions)
    return [action for action in actions if isinstance(action, SendLine)]


def test_connected_peers_are_advertised() -> None:
    mesh = Mesh(local_server("A"))
    assert mesh.advertised_cluster == AdvertisedCluster(name="C")
    mesh.join(peer("B", cid=1))
    mesh.join(peer("D", cid=2))
    assert mesh.advertised_cluster.urls == ("b:4222", "d:4222")
    assert mesh.leave(1) is not None and mesh.leave(1) is None
    assert mesh.advertised_cluster.urls == ("d:4222",)
    mesh.leave(2)
    assert mesh.advertised_cluster.urls == ()


def test_no_advertise_hides_urls() -> None:
    mesh = Mesh(replace(local_server("A"), advertises=False))
    mesh.join(peer("B", cid=1))
    assert mesh.advertised_cluster == AdvertisedCluster(name="C")
    assert b"connect_urls" not in mesh.info_line()


def test_lame_duck_peer_is_not_advertised() -> None:
    mesh, leaving = Mesh(local_server("A")), Mesh(local_server("B"))
    mesh.join(peer("B", cid=1))
    leaving.join(peer("A", cid=9))
    [sent] = leaving.enter_lame_duck()
    assert isinstance(sent, SendLine) and sent.cid == 9
    mesh.handle_info(1, parse_info(sent.line.removeprefix(b"INFO ")))
    assert mesh.advertised_cluster.urls == () and leaving.advertised_cluster.lame_duck


def test_duplicate_and_self_routes_close_without_error() -> None:
    mesh = Mesh(local_server("A"))
    mesh.join(peer("B", cid=1))
    twice = mesh.validate_peer(info_of(Mesh(local_server("B"))), solicited=False)
    assert twice is not None and (twice.reason, twice.text) == (CloseReason.DUPLICATE_ROUTE, "")
    assert twice.duplicate_of == "B"
    oneself = mesh.validate_peer(info_of(mesh), solicited=True)
    assert oneself is not None and oneself.self_route and not oneself.text


def test_smaller_id_wins_simultaneous_dial() -> None:
    smaller, larger = Mesh(local_server("A")), Mesh(local_server("B"))
    assert smaller.claim(info_of(larger), requested=None) == FIRST_SLOT
    assert larger.claim(info_of(smaller), requested=None) == FIRST_SLOT
    assert smaller.has_to_wait("B", FIRST_SLOT) and not larger.has_to_wait("A", FIRST_SLOT)
    assert not smaller.has_to_wait("B", RouteKey(slot=1))
    smaller.release("B", FIRST_SLOT)
    assert not smaller.has_to_wait("B", FIRST_SLOT)


def test_server_is_connected_while_any_route_is_up() -> None:
    mesh = Mesh(local_server("A"), POOLING)
    mesh.join(peer("B", cid=1, pool_size=3))
    mesh.join(peer("B", cid=2, pool_size=3, key=RouteKey(slot=2)))
    mesh.join(peer("B", cid=3, pool_size=3, key=RouteKey(account="P")))
    assert mesh.route_keys("B") == (FIRST_SLOT, RouteKey(slot=2), RouteKey(account="P"))
    assert mesh.missing_routes("B") == [RouteKey(slot=1), RouteKey(account="$SYS")]
    assert len(mesh.peers) == 3 and mesh.servers == ("B",)
    for cid, reached in ((1, 2), (3, 2)):
        assert mesh.leave(cid) is not None
        control = mesh.control_route("B")
        assert control is not None and control.cid == reached
    assert mesh.knows("B") and mesh.advertised_cluster.urls == ("b:4222",)
    mesh.leave(2)
    assert mesh.control_route("B") is None
    assert not mesh.knows("B") and mesh.advertised_cluster.urls == () and mesh.missing_routes("B") == []


def test_gossip_is_sent_per_server_and_dedicated_route() -> None:
    mesh = Mesh(local_server("A"), POOLING)
    mesh.join(peer("B", cid=1, pool_size=3))
    mesh.join(peer("B", cid=2, pool_size=3, key=RouteKey(account="P")))
    mesh.join(peer("C", cid=3))
    joined = [
        mesh.join(peer("D", cid=4, pool_size=3, key=RouteKey(account="P"))),
        mesh.join(peer("D", cid=5, pool_size=3)),
        mesh.join(peer("D", cid=6, pool_size=3, key=RouteKey(slot=1))),
    ]
    sent = [[(send.cid, json.loads(send.line[5:]).get("route_account")) for send in sent_lines(one)] for one in joined]
    # A server without pooling gets no gossip about dedicated routes.
    assert sent == [[(2, "P")], [(1, None), (3, None)], []]


def test_reload_sends_info_only_on_change() -> None:
    mesh = Mesh(local_server("A"), POOLING)
    for cid, key in enumerate((RouteKey(account="$SYS"), RouteKey(slot=1), FIRST_SLOT)):
        mesh.join(peer("B", cid=cid, pool_size=3, key=key))
    assert mesh.reload(local_server("A"), POOLING) == []
    [send] = sent_lines(mesh.reload(local_server("A", urls=("elsewhere:4222",)), POOLING))
    assert send.cid == 2 and json.loads(send.line[5:])["connect_urls"] == ["elsewhere:4222"]


def test_pool_resize_drops_all_routes() -> None:
    mesh = Mesh(local_server("A"), POOLING)
    for cid, key in enumerate((FIRST_SLOT, RouteKey(slot=1), RouteKey(account="P"))):
        mesh.join(peer("B", cid=cid, pool_size=3, key=key))
    removed = CloseReason.ROUTE_REMOVED
    without_p = replace(POOLING, pinned=("$SYS",))
    assert mesh.reload(local_server("A"), without_p) == [Drop(cid=2, reason=removed)]
    assert mesh.reload(local_server("A"), replace(POOLING, size=4)) == [
        Drop(cid=cid, reason=removed) for cid in range(3)
    ]


def test_account_moves_to_dedicated_route() -> None:
    mesh = Mesh(local_server("A"), POOLING)
    for cid, key in enumerate((FIRST_SLOT, RouteKey(slot=1), RouteKey(account="P"))):
        mesh.join(peer("B", cid=cid, pool_size=3, key=key))
    request = parse_info(b'{"server_id":"","route_pool_size":3,"route_account":"X","route_acc_add_reqid":"one"}')
    *cleared, sent = mesh.handle_info(1, request)
    assert cleared == [ClearInterest(cid=0, account="X"), ClearInterest(cid=1, account="X")]
    assert isinstance(sent, SendLine) and sent.cid == 1
    assert json.loads(sent.line[5:]) == {"route_pool_size": 3, "route_acc_add_reqid": "one"}


@pytest.mark.parametrize(
    ("own", "dynamic", "theirs", "they_dynamic", "solicited", "name", "agreed"),
    [
        ("C", False, "C", False, False, "C", True),
        ("C", False, "D", False, False, "C", False),
        ("C", False, "D", True, False, "C", False),
        ("C", False, "D", True, True, "C", True),
        ("x", True, "D", False, False, "D", True),
        ("x", True, "y", True, False, "y", True),
        ("x", True, "a", True, False, "x", False),
        ("x", True, "a", True, True, "x", True),
        ("x", True, "", False, False, "x", False),
        ("x", True, "_", False, False, "x", False),
    ],
)
def test_cluster_name_negotiation(
    own: str, dynamic: bool, theirs: str, they_dynamic: bool, solicited: bool, name: str, agreed: bool
) -> None:
    mesh = Mesh(local_server("A", cluster=own, dynamic=dynamic))
    assert (mesh.negotiate_cluster_name(theirs, dynamic=they_dynamic, solicited=solicited) is None) is agreed
    assert mesh.name == name


def test_adopting_name_drops_existing_peers() -> None:
    mesh = Mesh(local_server("A", cluster="a", dynamic=True))
    mesh.join(peer("B", cid=1))
    assert mesh.negotiate_cluster_name("D", dynamic=False, solicited=True) is None
    assert mesh.negotiate_cluster_name("E", dynamic=False, solicited=True) is not None
    assert mesh.join(peer("F", cid=2, solicited=True)) == [Drop(cid=1, reason=CloseReason.CLUSTER_NAME_CONFLICT)]
    assert json.loads(mesh.info_line()[5:])["cluster_dynamic"] is True


def test_new_server_is_gossiped() -> None:
    mesh = Mesh(local_server("A"))
    assert mesh.join(peer("B", cid=1)) == []
    [sent] = mesh.join(peer("D", cid=2))
    assert isinstance(sent, SendLine) and sent.cid == 1
    fields = json.loads(sent.line[5:])
    assert (fields["server_id"], fields["ip"], fields["gossip_mode"]) == ("D", "nats-route://10.0.0.2:6222/", 1)
    assert "nonce" not in fields


def test_implicit_route_is_not_gossiped() -> None:
    mesh = Mesh(local_server("A"))
    mesh.join(peer("B", cid=1))
    assert mesh.join(peer("D", cid=2, solicited=True)) == []
    assert len(mesh.join(peer("E", cid=3, solicited=True), dial_mode=2)) == 2
    quiet = peer("F", cid=4)
    assert mesh.join(replace(quiet, info=replace(quiet.info, gossip_mode=1))) == []


def test_gossip_dials_only_unknown_servers() -> None:
    mesh = Mesh(local_server("A"))
    mesh.join(peer("B", cid=1))
    mesh.join(peer("D", cid=2))
    gossip = replace(info_of(Mesh(local_server("E"))), ip="nats-route://10.0.0.9:6222/", gossip_mode=2)
    assert mesh.handle_info(1, gossip) == [
        Dial(server_id="E", url="nats-route://10.0.0.9:6222/", auth_required=False, gossip_mode=2)
    ]
    for known in ("A", "D"):
        assert mesh.handle_info(1, replace(gossip, server_id=known)) == []
    assert mesh.handle_info(1, replace(gossip, account="$SYS")) == []
    assert mesh.handle_info(77, gossip) == []
