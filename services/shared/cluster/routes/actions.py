"""Actions returned by `Mesh` and applied by `RouteService`."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from services.shared.wire.close_reasons import CloseReason


class SendLine(Struct, frozen=True, kw_only=True):
    """Send a line over a connection."""

    cid: int
    line: bytes


class Drop(Struct, frozen=True, kw_only=True):
    """Close a connection."""

    cid: int
    reason: CloseReason


class Dial(Struct, frozen=True, kw_only=True):
    """Connect to a server discovered through gossip."""

    server_id: str
    url: str
    auth_required: bool
    gossip_mode: int


class ResendInterest(Struct, frozen=True, kw_only=True):
    """Resend subscription interest because the peer's export permissions changed."""

    cid: int


class ClearInterest(Struct, frozen=True, kw_only=True):
    """Clear the peer's interest in an account on this route. The peer will resend it on another route."""

    cid: int
    account: str


Action: TypeAlias = SendLine | ResendInterest | Drop | Dial | ClearInterest
