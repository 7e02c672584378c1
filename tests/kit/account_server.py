"""An HTTP server that serves account JWTs to URL resolvers."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from tests.kit.jwts import Issuer

PATH = "/jwt/v1/accounts/"


class AccountServer:
    """Serves account JWTs and records each request in `requested_paths`."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}{PATH}"
        self.requested_paths: list[str] = []
        self._pages = {PATH: "ready"}
        self.redirects: dict[str, str] = {}
        """The `Location` to answer a path with."""
        self.authorizations: list[str] = []
        """The `Authorization` header of each request, or an empty string."""

    def put(self, account: Issuer, jwt: str) -> None:
        """Set the JWT served for an account."""
        self._pages[PATH + account.public] = jwt

    def remove(self, account: Issuer) -> None:
        """Stop serving an account."""
        del self._pages[PATH + account.public]

    async def serve(self, stream: trio.SocketStream) -> None:
        """Serve one connection until it closes. A server that is killed resets it."""
        with suppress(trio.BrokenResourceError):
            await self._answer_requests(stream)

    async def _answer_requests(self, stream: trio.SocketStream) -> None:
        received = b""
        async with stream:
            while data := await stream.receive_some(65_536):
                received += data
                while b"\r\n\r\n" in received:
                    request, _, received = received.partition(b"\r\n\r\n")
                    authorization = re.search(r"(?im)^authorization: (.*?)\r?$", request.decode())
                    self.authorizations.append(authorization[1] if authorization else "")
                    await stream.send_all(self._respond(request.decode().split(" ")[1]))

    def _respond(self, path: str) -> bytes:
        self.requested_paths.append(path)
        if path in self.redirects:
            return f"HTTP/1.1 302 Found\r\nLocation: {self.redirects[path]}\r\nContent-Length: 0\r\n\r\n".encode()
        page = self._pages.get(path)
        status, body = ("404 Not Found", "") if page is None else ("200 OK", page)
        return f"HTTP/1.1 {status}\r\nContent-Length: {len(body.encode())}\r\n\r\n{body}".encode()


@asynccontextmanager
async def account_server() -> AsyncIterator[AccountServer]:
    """Run an account server on a free port."""
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        server = AccountServer(listener.socket.getsockname()[1])
        nursery.start_soon(trio.serve_listeners, server.serve, [listener])
        yield server
        nursery.cancel_scope.cancel()
