"""The interface between the gateway service and the engine."""

from __future__ import annotations

from typing import Protocol

from services.shared.cluster.gateways.remote_clusters import Connection
from services.shared.engine.layers import Layers
from services.shared.wire.close_reasons import CloseReason


class GatewayTransport(Protocol):
    """Owns established gateway connections."""

    def next_cid(self) -> int:
        """Allocate a connection ID."""

    def hand_over(self, fd: int, layers: Layers, connection: Connection) -> None:
        """Take ownership of a connection's socket and transport layers."""

    def send_line(self, cid: int, line: bytes) -> None:
        """Send a protocol line over a gateway or route connection."""

    def switch_interest_mode(self, cid: int, account: bytes, *, complete: bool) -> None:
        """Begin or complete an account's switch to interest-only mode."""

    def close(self, cid: int, reason: CloseReason, text: str = "") -> None:
        """Close a connection, first sending `text` as `-ERR` if set.

        `GatewayService.on_closed` is called afterwards.
        """

    def resume_reading(self, cid: int) -> None:
        """Resume reading after an INFO has been handled."""
