"""Connect the monitor to its router, and track the router's identity if the two were started separately."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from socket import socket

from natsfleet.monitor.system.client import ServerQueryClient, ServerRef
from natsfleet.monitor.system.history import History
from natsfleet.monitor.system.link import Link, LinkLostError
from natsfleet.shared.role_link.dialer import REDIAL_S, LinkDialer
from natsfleet.shared.system.events import STATSZ_WILDCARD


class RouterConnection:
    """The role link to the router, and the query client that uses it."""

    def __init__(self, dialer: LinkDialer) -> None:
        self._dialer = dialer
        self._retry_delay_s = REDIAL_S
        self.link = Link(self._dial)
        self.servers = ServerQueryClient(self.link, dialer.identity)

    def record_history(self) -> History:
        """Return a history that the servers' heartbeats fill while `keep_connected` runs."""
        history = History()
        self.link.subscribe(
            STATSZ_WILDCARD, lambda body: history.record(body, time.time(), local_name=self.servers.local.name)
        )
        return history

    async def keep_connected(self) -> None:
        """Reconnect eagerly, to miss no heartbeat and to learn the ID of a separately started router that restarts."""
        while True:
            with suppress(LinkLostError):  # Already logged by the dialer.
                await self.link.wait_disconnected()
            await asyncio.sleep(self._retry_delay_s)

    async def _dial(self) -> socket:
        dialer = self._dialer
        if not dialer.blocks:
            return dialer.dial()
        try:
            link = await asyncio.to_thread(dialer.dial)
        except OSError as error:
            self._retry_delay_s = dialer.on_failed(error)
            raise
        dialer.on_connected()
        self._retry_delay_s = REDIAL_S
        self.servers.local = ServerRef(dialer.identity.server_id, dialer.identity.server_name)
        return link
