"""A TLS client that uses memory BIOs, so it runs over any connected trio socket."""

from __future__ import annotations

import ssl
from contextlib import suppress

import trio


class TlsPeer:
    """The client side of a TLS connection. `ssl` errors propagate unchanged."""

    def __init__(self, stream: trio.SocketStream, context: ssl.SSLContext, *, session: ssl.SSLSession | None = None):
        self.stream = stream
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost", session=session)

    async def _pump(self) -> None:
        if data := self._outgoing.read():
            await self.stream.send_all(data)

    async def _read_more(self) -> None:
        await self._pump()
        data = await self.stream.receive_some(65_536)
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    async def handshake(self) -> None:
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._read_more()
            except ssl.SSLError:
                await self._pump()
                raise
            else:
                await self._pump()
                return

    async def receive(self) -> bytes:
        """Return the next plaintext, or b"" at EOF."""
        while True:
            try:
                return self.tls.read(65_536)
            except ssl.SSLWantReadError:
                await self._read_more()
            except ssl.SSLZeroReturnError:
                return b""

    def discard_input(self) -> None:
        """Process the records that have been received, and drop their plaintext."""
        with suppress(ssl.SSLWantReadError):
            while self.tls.read():
                pass

    async def wait_for_ticket(self) -> None:
        """Wait until the session has a ticket. In TLS 1.3, a server that rejects the client sends an alert instead."""
        while self.tls.session is None or not self.tls.session.has_ticket:
            await self._read_more()
            self.discard_input()

    async def send(self, data: bytes) -> None:
        self.tls.write(data)
        await self._pump()

    async def close_notify(self) -> None:
        try:
            self.tls.unwrap()
        except ssl.SSLWantReadError:
            pass
        await self._pump()
