"""What is to be done about what happened to the routes of a server: `mesh` decides it, `mesh_loop` carries it out."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from services.shared.wire.close_reasons import CloseReason


class Tell(Struct, frozen=True, kw_only=True):
    """Send a line over a connection."""

    cid: int
    line: bytes


class Drop(Struct, frozen=True, kw_only=True):
    """Close a connection."""

    cid: int
    reason: CloseReason


class Dial(Struct, frozen=True, kw_only=True):
    """Another server told of one that we do not know."""

    server_id: str
    url: str
    auth_required: bool
    gossip_mode: int


class TellAgain(Struct, frozen=True, kw_only=True):
    """The peer takes note of more than before: tell it again what is wanted of it."""

    cid: int


class Forget(Struct, frozen=True, kw_only=True):
    """What the peer wants in an account does not hold any more on this connection; it will be told again on another."""

    cid: int
    account: str


Action: TypeAlias = Tell | TellAgain | Drop | Dial | Forget
