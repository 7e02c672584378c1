"""A role's web server: uvicorn on a socket inherited from the supervisor, with signal handling disabled.

With TLS it runs its own accept loop and peeks at the first bytes, so that a plain HTTP request to the HTTPS port gets
an error response. The number and duration of handshakes are limited.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Final

import uvicorn
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send

from services.shared.net.http_connection import HttpConnection

LISTEN_BACKLOG: Final = 4096
CONCURRENCY_MAX: Final = 1024
"""Limit on concurrent connections; requests beyond it get a 503."""
KEEP_ALIVE_TIMEOUT_S: Final = 75
SHUTDOWN_TIMEOUT_S: Final = 1
HANDSHAKES_MAX: Final = 256
HANDSHAKE_TIMEOUT_S: Final = 10.0
REQUEST_HEAD_BYTES: Final = 65_536
ACCEPT_RETRY_DELAY_S: Final = 0.1
"""Delay after `accept` fails for lack of file descriptors or memory."""

_METHODS: Final = (b"GET /", b"HEAD ", b"POST ", b"PUT /", b"OPTIO")
_PLAINTEXT_RESPONSE: Final = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
_TLS_HANDSHAKE_BYTE: Final = b"\x16"
"""The first byte of every TLS connection."""


def build_uvicorn_config(app: ASGIApp, *, on_internal_error: Callable[[Exception], None]) -> uvicorn.Config:
    """Return the settings for serving a Starlette application, with limits on connections and idle time."""

    async def serve_request(scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await app(scope, receive, send)
        except ClientDisconnect:
            pass  # The client left before it had sent the whole request.
        except Exception as error:  # Starlette has already responded with status 500.
            on_internal_error(error)

    config = uvicorn.Config(
        serve_request,
        http=HttpConnection,
        ws="none",
        loop="asyncio",
        lifespan="off",
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=False,
        backlog=LISTEN_BACKLOG,
        limit_concurrency=CONCURRENCY_MAX,
        timeout_keep_alive=KEEP_ALIVE_TIMEOUT_S,
        timeout_graceful_shutdown=SHUTDOWN_TIMEOUT_S,
    )
    config.load()
    return config


class WebServer(uvicorn.Server):
    """Serves one listening socket, over TLS if `tls_context` is set.

    `on_start` is called once it accepts connections.

    `tls_context` may be replaced at any time; the change applies to new connections.
    """

    def __init__(
        self, config: uvicorn.Config, *, tls_context: ssl.SSLContext | None, on_start: Callable[[], None]
    ) -> None:
        super().__init__(config)
        self.tls_context = tls_context
        self._on_start = on_start
        self._handshake_slots = asyncio.Semaphore(HANDSHAKES_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start accepting connections."""
        if self.tls_context is None:
            await super().startup(sockets)
        else:
            await super().startup([])
            for listener in sockets or ():
                self._spawn(self._accept_loop(listener))
        self._on_start()

    async def main_loop(self) -> None:
        """Keep the `Date` header current until cancelled. uvicorn would wake ten times as often, to check for signals."""
        while not await self.on_tick(0):
            await asyncio.sleep(1 - time.time() % 1)

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Install no signal handlers: commands arrive on the control channel."""
        yield

    def _spawn(self, coroutine: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept_loop(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._handshake_slots.acquire()
            try:
                connection, _ = await loop.sock_accept(listener)
            except OSError:
                self._handshake_slots.release()
                await asyncio.sleep(ACCEPT_RETRY_DELAY_S)
                continue
            self._spawn(self._handshake(connection))

    async def _handshake(self, connection: socket.socket) -> None:
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                first = await _peek(connection)
                if first[:1] == _TLS_HANDSHAKE_BYTE:
                    await asyncio.get_running_loop().connect_accepted_socket(
                        self._create_protocol, connection, ssl=self.tls_context
                    )
                    return
                if first in _METHODS:
                    connection.recv(REQUEST_HEAD_BYTES)  # closing with unread data would send a RST
                    await asyncio.get_running_loop().sock_sendall(connection, _PLAINTEXT_RESPONSE)
                    connection.shutdown(socket.SHUT_WR)
                connection.close()
        except (OSError, TimeoutError):
            connection.close()  # handshake failed or peer disconnected
        finally:
            self._handshake_slots.release()

    def _create_protocol(self) -> asyncio.Protocol:
        factory: Callable[..., asyncio.Protocol] = self.config.http_protocol_class
        return factory(config=self.config, server_state=self.server_state, app_state=self.lifespan.state)


async def _peek(connection: socket.socket) -> bytes:
    """Return the first bytes of a connection without consuming them."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(connection, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(connection)
    return connection.recv(len(_METHODS[0]), socket.MSG_PEEK)
