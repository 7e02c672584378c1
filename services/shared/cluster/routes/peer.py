"""The record of an established route, and gossip about it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.cluster.compression import OFF
from natsfleet.shared.cluster.routes.pool import FIRST_SLOT, RouteKey
from natsfleet.shared.cluster.routes.protocol import (
    GOSSIP_DEFAULT,
    GOSSIP_DISABLED,
    GOSSIP_OVERRIDE,
    RouteConnect,
    RouteInfo,
    render,
)

_OMITTED_FROM_GOSSIP: Final = ("nonce", "route_pool_idx")


class Peer(Struct, frozen=True, kw_only=True):
    """A route to another server.

    `solicited` routes are dialed by this server; `explicit` ones have a configured `url`.

    `compression` is the negotiated mode. `connect` is the peer's CONNECT, or None on an outbound route.
    """

    cid: int
    info: RouteInfo
    ip: str
    port: int
    solicited: bool
    explicit: bool
    key: RouteKey = FIRST_SLOT
    url: str = ""
    compression: str = OFF
    connect: RouteConnect | None = None


def encode_gossip(peer: Peer, to: Peer) -> bytes:
    """Encode the INFO that announces `peer` to the server `to`."""
    fields: Mapping[str, Any] = peer.info.fields
    address = f"[{peer.ip}]" if ":" in peer.ip else peer.ip
    overrides = {
        "ip": peer.info.ip or f"nats-route://{address}:{peer.info.port}/",
        "gossip_mode": _mode_for(peer, to) or None,
        "route_account": peer.key.account,
    }
    return render(
        "INFO", {name: value for name, value in fields.items() if name not in _OMITTED_FROM_GOSSIP} | overrides
    )


def _mode_for(peer: Peer, recipient: Peer) -> int:
    """Return the gossip mode for announcing `peer` to `recipient`."""
    if peer.solicited:
        return GOSSIP_OVERRIDE if peer.explicit else GOSSIP_DEFAULT
    return GOSSIP_OVERRIDE if recipient.explicit else GOSSIP_DISABLED
