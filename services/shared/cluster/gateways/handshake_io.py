"""Runs the TLS and gateway handshakes over a socket.

Only TLS has its own timeout; callers limit the rest with cancel scopes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from msgspec import Struct, field

from services.shared.cluster.gateways.handshake import Established, InboundHandshake, OutboundHandshake
from services.shared.cluster.routes.handshake import CheckPassword, Failed
from services.shared.cluster.routes.handshake_io import RouteLayers, format_socket_error, run_password_check
from services.shared.net.layered_stream import LayeredStream
from services.shared.net.tls import TlsSession

HandshakeResult: TypeAlias = "Established | Failed | str"
"""A handshake outcome, or an error message if the connection was lost."""


class GatewayLayers(Struct, frozen=True, kw_only=True):
    """Gateway TLS settings: the default, and overrides by remote cluster."""

    default: RouteLayers = RouteLayers()
    remotes: Mapping[str, RouteLayers] = field(default_factory=dict)

    def for_cluster(self, name: str) -> RouteLayers:
        return self.remotes.get(name, self.default)


async def start_tls(stream: LayeredStream, session: TlsSession | None, layers: RouteLayers) -> str:
    """Run the TLS handshake if configured. Return an error message, or an empty string on success."""
    return await layers.secure(stream, session, label="gateway")


async def run_handshake(stream: LayeredStream, handshake: InboundHandshake | OutboundHandshake) -> HandshakeResult:
    try:
        while True:
            await _send_output(stream, handshake)
            data = await stream.recv()
            if not data:
                return "the peer closed the connection"
            step = handshake.receive(data)
            while isinstance(step, CheckPassword):
                assert isinstance(handshake, InboundHandshake), "only inbound handshakes check passwords"
                await _send_output(stream, handshake)
                step = handshake.on_password_checked(await run_password_check(step))
            if step is not None:
                await _send_output(stream, handshake)
                return step
    except OSError as error:
        return format_socket_error(error)


async def _send_output(stream: LayeredStream, handshake: InboundHandshake | OutboundHandshake) -> None:
    data, handshake.output = handshake.output, b""
    await stream.send(data)
