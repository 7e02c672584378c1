"""Connects the monitor to its router, and follows the node's identity when the two were started separately."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from socket import socket

from services.monitor.fleet import Fleet, Member
from services.monitor.link_loop import Link, LinkLostError
from services.shared.runtime.link_dialer import REDIAL_S, LinkDialer


class RouterConnection:
    """The link, and the servers that are reached through it."""

    def __init__(self, dialer: LinkDialer) -> None:
        self._dialer = dialer
        self._pause_s = REDIAL_S
        self.link = Link(self._dial)
        self.fleet = Fleet(self.link, dialer.identity)

    async def keep_open(self) -> None:
        """Reconnects without waiting for a request, since a request already needs the id of the restarted router."""
        while True:
            with suppress(LinkLostError):  # The dialer has logged it.
                await self.link.hold()
            await asyncio.sleep(self._pause_s)

    async def _dial(self) -> socket:
        dialer = self._dialer
        if not dialer.blocks:
            return dialer.dial()
        try:
            link = await asyncio.to_thread(dialer.dial)
        except OSError as error:
            self._pause_s = dialer.failed(error)
            raise
        dialer.connected()
        self._pause_s = REDIAL_S
        self.fleet.own = Member(dialer.identity.server_id, dialer.identity.server_name)
        return link
