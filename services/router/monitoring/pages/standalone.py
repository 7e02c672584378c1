"""Monitoring responses for a server without routes, gateways, leafnodes or JetStream."""

from __future__ import annotations

from typing import Any, Final

from services.shared.wire.times import rfc3339

GATEWAYZ_OPTION_TYPES: Final = {
    "name": "string",
    "accounts": "bool",
    "account_name": "string",
    "subscriptions": "bool",
    "subscriptions_detail": "bool",
}


def routez(*, server_id: str, server_name: str, now_ns: int) -> dict[str, Any]:
    """Return an empty ROUTEZ response."""
    return {
        "server_id": server_id,
        "server_name": server_name,
        "now": rfc3339(now_ns),
        "num_routes": 0,
        "routes": [],
    }


def gatewayz(*, server_id: str, now_ns: int) -> dict[str, Any]:
    """Return an empty GATEWAYZ response."""
    return {"server_id": server_id, "now": rfc3339(now_ns), "outbound_gateways": {}, "inbound_gateways": {}}


LEAFZ_OPTION_TYPES: Final = {"subscriptions": "bool", "account": "string"}


def leafz(*, server_id: str, now_ns: int) -> dict[str, Any]:
    """Return an empty LEAFZ response."""
    return {"server_id": server_id, "now": rfc3339(now_ns), "leafnodes": 0, "leafs": []}


JSZ_OPTION_TYPES: Final = {
    "account": "string",
    "accounts": "bool",
    "streams": "bool",
    "consumer": "bool",
    "direct_consumer": "bool",
    "config": "bool",
    "leader_only": "bool",
    "stream_leader_only": "bool",
    "offset": "int",
    "limit": "int",
    "raft": "bool",
}


def jsz(*, server_id: str, now_ns: int) -> dict[str, Any]:
    """Return the JSZ response for disabled JetStream."""
    zero_stats = {
        "memory": 0,
        "storage": 0,
        "reserved_memory": 0,
        "reserved_storage": 0,
        "accounts": 0,
        "ha_assets": 0,
        "api": {"level": 0, "total": 0, "errors": 0},
    }
    return zero_stats | {
        "server_id": server_id,
        "now": rfc3339(now_ns),
        "disabled": True,
        "config": {"max_memory": 0, "max_storage": 0},
        "streams": 0,
        "consumers": 0,
        "messages": 0,
        "bytes": 0,
        "total": 0,
    }
