"""Read a WebSocket upgrade request and send the response."""

from __future__ import annotations

from typing import Final

import trio

from services.router.websocket.upgrade import NeedMore, UpgradeAccepted, UpgradeMachine, UpgradeRejected, UpgradeRules
from services.shared.net.tls import ByteStream, send_all

READ_BYTES: Final = 4096
DEFAULT_TIMEOUT_S: Final = 10.0
"""Used when `handshake_timeout` is not set, so that idle connections cannot stay open indefinitely."""


async def upgrade(stream: ByteStream, rules: UpgradeRules, *, received: bytes = b"") -> UpgradeAccepted | str:
    """Run the upgrade and return its result or an error message. Raise OSError if the connection fails.

    `received` is input that has been read already.
    """
    machine = UpgradeMachine(rules)
    with trio.move_on_after(rules.options.handshake_timeout_ns / 1e9 or DEFAULT_TIMEOUT_S):
        while True:
            data, received = received or await stream.recv(READ_BYTES), b""
            if not data:
                return "closed before the upgrade"
            match machine.receive(data):
                case NeedMore():
                    continue
                case UpgradeRejected(response=response, reason=reason):
                    await send_all(stream, response)
                    return reason
                case UpgradeAccepted() as accepted:
                    await send_all(stream, accepted.response)
                    return accepted
    return "timed out waiting for the upgrade request"
