"""A connection to another server of the cluster, and what others are told of it (reference: wire protocol 2.12). Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from services.shared.member.compression import OFF
from services.shared.member.routes.pool import FIRST, Place
from services.shared.member.routes.route_info import (
    GOSSIP_DEFAULT,
    GOSSIP_DISABLED,
    GOSSIP_OVERRIDE,
    RouteConnect,
    RouteInfo,
    render,
)

_NOT_TOLD: Final = ("nonce", "route_pool_idx")


class Peer(Struct, frozen=True, kw_only=True):
    """A connection to another server. `solicited`: we dialled; `explicit`: its URL is configured, as `url`.

    `compression` is what was agreed on, as INFO says it; `connect` is what the other side said, None where we dialled.
    """

    cid: int
    info: RouteInfo
    ip: str
    port: int
    solicited: bool
    explicit: bool
    place: Place = FIRST
    url: str = ""
    compression: str = OFF
    connect: RouteConnect | None = None


def gossip(peer: Peer, to: Peer) -> bytes:
    """What one server is told of another (reference: 2.12)."""
    members: Mapping[str, Any] = peer.info.members
    address = f"[{peer.ip}]" if ":" in peer.ip else peer.ip
    own = {
        "ip": peer.info.ip or f"nats-route://{address}:{peer.info.port}/",
        "gossip_mode": _mode_for(peer, to) or None,
        "route_account": peer.place.account,
    }
    return render("INFO", {name: value for name, value in members.items() if name not in _NOT_TOLD} | own)


def _mode_for(peer: Peer, recipient: Peer) -> int:
    """The mode of gossip about `peer` (reference: 2.12)."""
    if peer.solicited:
        return GOSSIP_OVERRIDE if peer.explicit else GOSSIP_DEFAULT
    return GOSSIP_OVERRIDE if recipient.explicit else GOSSIP_DISABLED
