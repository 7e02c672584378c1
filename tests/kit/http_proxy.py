"""An HTTP CONNECT proxy with basic authentication."""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

CHUNK_BYTES = 65_536


class HttpProxy:
    """A proxy that records in `tunnels` the addresses it has connected to."""

    def __init__(self, port: int, credentials: str) -> None:
        self.port = port
        self.tunnels: list[str] = []
        self._expected_auth = "Basic " + base64.b64encode(credentials.encode()).decode()

    async def serve(self, stream: trio.SocketStream) -> None:
        """Serve one connection until it closes."""
        async with stream:
            try:
                await self._serve(stream)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                pass

    async def _serve(self, stream: trio.SocketStream) -> None:
        request = b""
        while b"\r\n\r\n" not in request:
            data = await stream.receive_some(CHUNK_BYTES)
            if not data:
                return
            request += data
        first, *lines = request.decode().split("\r\n")
        method, address, version = first.split(" ")
        assert (method, version) == ("CONNECT", "HTTP/1.1"), first
        if f"Proxy-Authorization: {self._expected_auth}" not in lines:
            await stream.send_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            return
        host, _, port = address.rpartition(":")
        async with await trio.open_tcp_stream(host, int(port)) as upstream:
            if address not in self.tunnels:
                self.tunnels.append(address)
            await stream.send_all(b"HTTP/1.1 200 Connection established\r\n\r\n")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_forward, stream, upstream, nursery.cancel_scope)
                nursery.start_soon(_forward, upstream, stream, nursery.cancel_scope)


async def _forward(source: trio.SocketStream, target: trio.SocketStream, cancel_scope: trio.CancelScope) -> None:
    try:
        while data := await source.receive_some(CHUNK_BYTES):
            await target.send_all(data)
    except (trio.BrokenResourceError, trio.ClosedResourceError):
        pass
    cancel_scope.cancel()


@asynccontextmanager
async def http_proxy(credentials: str) -> AsyncIterator[HttpProxy]:
    """Run a proxy on a free port. `credentials` is `user:password`."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listeners[0] as listener, trio.open_nursery() as nursery:
        proxy = HttpProxy(listener.socket.getsockname()[1], credentials)
        nursery.start_soon(trio.serve_listeners, proxy.serve, [listener])
        yield proxy
        nursery.cancel_scope.cancel()
