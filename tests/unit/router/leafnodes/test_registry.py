"""The leafnode registry and duplicate detection."""

from __future__ import annotations

from typing import Any

from natsfleet.router.connections.counts import ConnectionCounts
from natsfleet.router.leafnodes.registry import LeafPeer, LeafRegistry, leaf_prefix


def peer(cid: int, **overrides: Any) -> LeafPeer:
    defaults = {
        "ip": "127.0.0.1",
        "port": 1,
        "name": "n",
        "server_id": "N",
        "cluster": "K",
        "account": "A",
        "remote_account": "R",
        "spoke": False,
        "solicited": False,
        "isolated": False,
        "started_ns": 0,
    }
    return LeafPeer(cid=cid, **(defaults | overrides))


def test_same_server_and_accounts_is_duplicate() -> None:
    registry = LeafRegistry(ConnectionCounts())
    registry.add(peer(1))
    assert registry.find_duplicate(peer(2)) == peer(1)
    for other in ({"name": "m"}, {"cluster": "L"}, {"account": "B"}, {"remote_account": "S"}, {"remote_account": ""}):
        assert registry.find_duplicate(peer(2, **other)) is None


def test_removed_connection_is_not_duplicate() -> None:
    registry = LeafRegistry(ConnectionCounts())
    registry.add(peer(1))
    assert registry.remove(1) == peer(1) and registry.remove(1) is None
    assert registry.find_duplicate(peer(2)) is None and list(registry) == []


def test_connections_are_counted_by_account_and_cluster() -> None:
    registry = LeafRegistry(ConnectionCounts())
    for cid, overrides in enumerate(({}, {"account": "B"}, {"cluster": ""})):
        registry.add(peer(cid, **overrides))
    assert [registry.count(name) for name in ("A", "B", "C")] == [2, 1, 0]
    assert registry.is_hub_of("K", "A") and not registry.is_hub_of("L", "A")
    assert not registry.is_hub_of("", "A")


def test_log_prefix_and_remote_name() -> None:
    assert leaf_prefix("::1", 5, 7, websocket=False) == "[::1]:5 - lid:7"
    assert leaf_prefix("::1", 5, 7, websocket=True) == "[::1]:5 - lid_ws:7"
    assert peer(3, name="").remote_name == "N"
