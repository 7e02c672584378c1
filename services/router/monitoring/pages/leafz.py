"""Build the LEAFZ response."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from services.router.leafnodes.registry import LeafPeer
from services.shared.engine.views import ConnectionView
from services.shared.wire.times import format_go_duration, rfc3339


def leafz(
    rows: Iterable[tuple[LeafPeer, ConnectionView, str | None]],
    *,
    server_id: str,
    now_ns: int,
    subjects: Mapping[int, Sequence[str]] | None = None,
) -> dict[str, Any]:
    """Render (peer, view, compression mode) rows. `subjects`, if given, lists subscriptions by connection ID."""
    leafnodes = []
    for peer, view, mode in rows:
        row = _leaf(peer, view, None if subjects is None else subjects.get(peer.cid, ()))
        leafnodes.append(row | {"compression": mode or peer.compression})
    return {"server_id": server_id, "now": rfc3339(now_ns), "leafnodes": len(leafnodes), "leafs": leafnodes}


def _leaf(peer: LeafPeer, view: ConnectionView, subjects: Sequence[str] | None) -> dict[str, Any]:
    row: dict[str, Any] = {"id": peer.cid, "name": peer.remote_name, "is_spoke": peer.spoke}
    if peer.isolated:
        row["is_isolated"] = True
    row |= {"account": peer.account, "ip": peer.ip, "port": peer.port}
    if view.rtt_ns:
        row["rtt"] = format_go_duration(view.rtt_ns)
    row |= {
        "in_msgs": view.traffic.in_msgs,
        "out_msgs": view.traffic.out_msgs,
        "in_bytes": view.traffic.in_bytes,
        "out_bytes": view.traffic.out_bytes,
        "subscriptions": view.subscriptions,
    }
    if subjects is not None:
        row["subscriptions_list"] = list(subjects)
    return row
