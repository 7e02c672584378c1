"""Keeps the two ends of a leafnode connection informed of each other's `max_payload`.

See `docs/design/messages.md#messages-that-are-too-large`.
"""

from __future__ import annotations

from collections.abc import Callable

from natsfleet.router.leafnodes.protocol import parse_payload_limit
from natsfleet.shared.engine.native import ForwardingEngine


class PayloadLimits:
    """The handshake has the first limits. `encode_update` returns the INFO with a new one for a connection."""

    def __init__(self, engine: ForwardingEngine, encode_update: Callable[[int, int], bytes]) -> None:
        self._engine = engine
        self._encode_update = encode_update
        self._announced: dict[int, int] = {}
        """What this server has told each peer that has announced a limit of its own."""

    def add(self, cid: int, *, announced_bytes: int) -> None:
        self._announced[cid] = announced_bytes

    def remove(self, cid: int) -> None:
        self._announced.pop(cid, None)

    def announce(self, cid: int, limit_bytes: int) -> None:
        """Tell the peer this server's limit, if it has changed."""
        if self._announced.get(cid, limit_bytes) != limit_bytes:
            self._announced[cid] = limit_bytes
            self._engine.send_to_peer(cid, self._encode_update(cid, limit_bytes))

    def on_info(self, cid: int, text: bytes) -> None:
        """Take the peer's new limit, if the INFO has one. Raise MalformedLineError."""
        if cid in self._announced and b'"payload_limit"' in text and (limit_bytes := parse_payload_limit(text)):
            self._engine.set_peer_payload_max(cid, limit_bytes)
