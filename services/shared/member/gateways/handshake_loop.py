"""Drives the handshake of one connection between clusters over its socket: TLS where it is configured, then the machine.

Time limits are the caller's cancel scopes, but for that of TLS.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

import trio
from msgspec import Struct, field

from services.shared.member.gateways.handshake import InboundHandshake, Joined, OutboundHandshake
from services.shared.member.routes.handshake import CheckPassword, Failed
from services.shared.member.routes.handshake_loop import RouteLayers, matches, os_text
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.runtime.tls import TlsHandshakeError, TlsSession

Dialled: TypeAlias = "Joined | Failed | str"
"""The outcome of a handshake: a text where the connection was lost first."""


class GatewayLayers(Struct, frozen=True, kw_only=True):
    """What connections to other clusters have under their protocol: by default, and to clusters with TLS of their own."""

    own: RouteLayers = RouteLayers()
    remotes: Mapping[str, RouteLayers] = field(default_factory=dict)

    def to(self, name: str) -> RouteLayers:
        """Those of connections to a cluster."""
        return self.remotes.get(name, self.own)


async def secure(stream: LayeredStream, session: TlsSession | None, layers: RouteLayers) -> str:
    """Puts TLS over a connection where it is configured; returns what went wrong, empty when nothing did."""
    if session is None:
        return ""
    try:
        with trio.move_on_after(layers.tls_timeout_s) as limit:
            await stream.secure(session)
    except TlsHandshakeError as error:
        return f"TLS gateway handshake error: {error.reason}"
    return "TLS gateway handshake error: i/o timeout" if limit.cancelled_caught else ""


async def shake_hands(stream: LayeredStream, handshake: InboundHandshake | OutboundHandshake) -> Dialled:
    """Drives a handshake to its outcome."""
    try:
        while True:
            await _send_output(stream, handshake)
            data = await stream.recv()
            if not data:
                return "the peer closed the connection"
            step = handshake.receive(data)
            while isinstance(step, CheckPassword):
                assert isinstance(handshake, InboundHandshake), "whoever dials checks nobody"
                await _send_output(stream, handshake)
                step = handshake.checked(await matches(step))
            if step is not None:
                await _send_output(stream, handshake)
                return step
    except OSError as error:
        return os_text(error)


async def _send_output(stream: LayeredStream, handshake: InboundHandshake | OutboundHandshake) -> None:
    data, handshake.output = handshake.output, b""
    await stream.send(data)
