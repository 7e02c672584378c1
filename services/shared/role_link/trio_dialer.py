"""Dials the router from a role that runs on trio."""

from __future__ import annotations

import socket

import trio

from natsfleet.shared.role_link.dialer import LinkDialer


async def dial_router(dialer: LinkDialer) -> socket.socket:
    """Open a link, retrying until it succeeds."""
    while True:
        try:
            link = (
                await trio.to_thread.run_sync(dialer.dial, abandon_on_cancel=True) if dialer.blocks else dialer.dial()
            )
        except OSError as error:
            await trio.sleep(dialer.on_failed(error))
        else:
            dialer.on_connected()
            return link
