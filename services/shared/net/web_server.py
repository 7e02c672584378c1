"""A role's web server: uvicorn on a socket inherited from the supervisor, with signal handling disabled.

With TLS it runs its own accept loop and peeks at the first bytes, so that a plain HTTP request to the HTTPS port gets
an error response. The number and duration of handshakes are limited.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable, Collection, Coroutine, Iterator
from contextlib import contextmanager
from typing import Final

import uvicorn
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from natsfleet.shared.net.https import ServerContexts
from natsfleet.shared.net.web_pages import PageGuard

FIRST_REQUEST_TIMEOUT_S: Final = 10.0
CONNECTIONS_MAX: Final = 768
"""Above this, each new connection closes the oldest one that has no request in progress."""
TLS_STATE: Final = "tls"
"""The key of the connection's `ssl.SSLObject` in the `state` of its requests."""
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


class HttpConnection(H11Protocol):
    """An HTTP connection with a timeout for the first request.

    uvicorn's idle timeout only starts after the first response.
    """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Start the first-request timeout, evicting an idle connection if the limit is reached."""
        if len(self.connections) >= CONNECTIONS_MAX:
            idle = [conn for conn in self.connections if isinstance(conn, HttpConnection) and conn._is_idle()]
            if idle:
                oldest = min(idle, key=lambda conn: conn._timeout.when())
                self.connections.discard(oldest)
                oldest.transport.abort()
        super().connection_made(transport)
        if (tls := transport.get_extra_info("ssl_object")) is not None:
            self.app_state = {**self.app_state, TLS_STATE: tls}
        self._timeout: asyncio.TimerHandle = self.loop.call_later(FIRST_REQUEST_TIMEOUT_S, self._close_if_unused)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the first-request timeout."""
        self._timeout.cancel()
        super().connection_lost(exc)

    def _is_idle(self) -> bool:
        return not self.cycle or self.cycle.response_complete

    def _close_if_unused(self) -> None:
        if not self.cycle:
            self.transport.close()


def build_uvicorn_config(
    app: ASGIApp, *, allowed_origins: Collection[str], on_internal_error: Callable[[Exception], None]
) -> uvicorn.Config:
    """Return the settings for serving a Starlette application, with limits on connections, idle time and web pages."""
    guarded = PageGuard(app, allowed_origins=allowed_origins)

    async def serve_request(scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await guarded(scope, receive, send)
        except ClientDisconnect:
            pass  # The client left before it had sent the whole request.
        except Exception as error:  # Starlette has already responded with status 500.
            on_internal_error(error)

    config = configure_uvicorn(serve_request, protocol=HttpConnection)
    config.limit_concurrency = CONCURRENCY_MAX
    config.timeout_keep_alive = KEEP_ALIVE_TIMEOUT_S
    config.timeout_graceful_shutdown = SHUTDOWN_TIMEOUT_S
    return config


def configure_uvicorn(app: ASGIApp, *, protocol: type[asyncio.Protocol]) -> uvicorn.Config:
    """Return the settings that all roles share. `protocol` serves one connection."""
    config = uvicorn.Config(
        app,
        interface="asgi3",
        http=protocol,
        ws="none",
        loop="asyncio",
        lifespan="off",
        log_config=None,
        access_log=False,
        server_header=False,
        proxy_headers=False,
        backlog=LISTEN_BACKLOG,
    )
    config.load()
    return config


class WebServer(uvicorn.Server):
    """Serves one listening socket, over TLS if `tls` is set.

    `on_start` is called once it accepts connections.

    `tls` may be replaced at any time; the change applies to new connections.
    """

    def __init__(self, config: uvicorn.Config, *, tls: ServerContexts | None, on_start: Callable[[], None]) -> None:
        super().__init__(config)
        self.tls = tls
        self._on_start = on_start
        self._handshake_slots = asyncio.Semaphore(HANDSHAKES_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start accepting connections."""
        if self.tls is None:
            await super().startup(sockets)
        else:
            await super().startup([])
            for listener in sockets or ():
                self._spawn(self._accept_loop(listener))
        self._on_start()

    def stop_accepting(self) -> None:
        """Close the listener, and retire the connections."""
        for server in getattr(self, "servers", ()):
            server.close()
        for task in self._tasks:
            task.cancel()
        self.retire_connections()

    def retire_connections(self) -> None:
        """Close each connection once it has no request in progress."""
        for connection in list(self.server_state.connections):
            connection.shutdown()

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
            except asyncio.CancelledError:
                listener.close()
                raise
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
                        self._create_protocol, connection, ssl=self.tls.next() if self.tls else None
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
