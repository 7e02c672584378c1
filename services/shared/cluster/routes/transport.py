"""Interfaces from the route service to the engine and to the gateway service."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from services.shared.cluster.routes.peer import Peer
from services.shared.cluster.routes.pool import RouteKey
from services.shared.config.options.compression import CompressionOptions
from services.shared.engine.layers import Layers
from services.shared.wire.close_reasons import CloseReason


class RouteTransport(Protocol):
    """Owns established routes."""

    def next_cid(self) -> int:
        """Allocate a connection ID."""

    def hand_over(self, fd: int, layers: Layers, key: RouteKey | None, peer: Peer, *, headers: bool) -> None:
        """Take ownership of a route's socket and transport layers.

        The route carries the accounts selected by `key`, or all accounts if it is None.
        """

    def send_line(self, cid: int, line: bytes) -> None:
        """Send a protocol line."""

    def forget_interest(self, cid: int, account: str) -> None:
        """Clear the peer's interest in `account` on this route."""

    def resend_interest(self, cid: int) -> None:
        """Resend local subscription interest to the peer."""

    def set_compression(self, cids: Sequence[int], compression: CompressionOptions) -> None:
        """Change the compression level of compressed routes."""

    def close(self, cid: int, reason: CloseReason, text: str | None = None) -> None:
        """Close a route, first sending `text` as `-ERR` if set. `RouteService.on_closed` is called afterwards."""

    def resume_reading(self, cid: int) -> None:
        """Resume reading after an INFO has been handled."""

    def last_received_ns(self, cid: int) -> int:
        """Return when the route last received data, on the transport's clock, or 0 if it is closed."""


class PeerObserver(Protocol):
    """Receives cluster membership changes. Implemented by the gateway service."""

    def on_peer_updated(self, peer: Peer) -> None:
        """Handle a new or updated peer. May be called when nothing changed."""

    def on_peer_left(self, server_id: str) -> None:
        """Handle the loss of the last route to a peer."""

    def on_gossip(self, fields: Mapping[str, Any]) -> None:
        """Handle gateway gossip from a peer."""
