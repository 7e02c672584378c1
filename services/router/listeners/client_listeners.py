"""Client, WebSocket and MQTT listeners.

The engine accepts plain connections; the control plane accepts those that need a handshake.

Both accept on duplicated descriptors while the original socket stays open, so a reload can turn TLS on or off.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from typing import TYPE_CHECKING, TypeAlias

import trio

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.config.compiler import engine_accepts_clients
from natsfleet.router.connections.connect_handler import ConnectHandler
from natsfleet.router.listeners.accept import WaitingConnections, accept_loop
from natsfleet.router.listeners.client_setup import ClientSetup
from natsfleet.router.listeners.signed_logins import SignedLogins
from natsfleet.router.listeners.tls_rate_limit import WINDOW_NS, HandshakeRateLimiter, format_rate_limit_warning
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.listeners import start_listening
from natsfleet.shared.net.tls import ChecksFor, no_checks
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.router.listeners.handshaker import Handshaker

    Handshakers: TypeAlias = Mapping[ListenerKind, Handshaker | None]


class ClientListeners:
    """Opens, reconfigures and closes the listeners. Handshake tasks run in `nursery`."""

    __slots__ = (
        "_accept_scopes",
        "_accepting",
        "_checks",
        "_connect_handler",
        "_engine",
        "_engine_listeners",
        "_handshakers",
        "_log",
        "_nursery",
        "_setup",
        "_sockets",
        "_waiting",
    )

    def __init__(
        self,
        sockets: Mapping[ListenerKind, int],
        *,
        engine: ForwardingEngine,
        connect_handler: ConnectHandler,
        setup: ClientSetup,
        log: Logger,
        nursery: trio.Nursery,
        checks: ChecksFor = no_checks,
    ) -> None:
        self._checks = checks
        self._sockets = dict(sockets)
        self._engine = engine
        self._connect_handler = connect_handler
        self._setup = setup
        self._log = log
        self._nursery = nursery
        self._accept_scopes: list[trio.CancelScope] = []
        self._accepting: list[socket.socket] = []
        """The sockets of the accept tasks, each of which closes its own."""
        self._engine_listeners: list[ListenerKind] = []
        self._handshakers: Handshakers | None = None
        """None until the listeners accept connections."""
        self._waiting = {listener: WaitingConnections(log) for listener in sockets}
        signed_logins = SignedLogins(connect_handler=connect_handler, engine=engine, log=log)
        connect_handler.start_signed_login = signed_logins.submit
        nursery.start_soon(signed_logins.run, name="signed logins")

    def listen(self) -> None:
        """Start listening on all sockets, including those that were only bound so far. May raise OSError."""
        for fd in self._sockets.values():
            start_listening(fd)

    def prepare(self, options: Options) -> Handshakers:
        """Build the handshakers and load certificates without applying anything. Raise ValueError on failure."""
        handshakers: dict[ListenerKind, Handshaker | None] = {}
        for listener in self._sockets:
            is_plain_mqtt = listener is ListenerKind.MQTT and options.mqtt is not None and options.mqtt.tls is None
            if is_plain_mqtt or (listener is ListenerKind.CLIENT and engine_accepts_clients(options)):
                handshakers[listener] = None
                continue
            # Lazy import: not needed for plain listeners.
            from natsfleet.router.listeners.config import compile_listener_config
            from natsfleet.router.listeners.handshaker import Handshaker

            config = compile_listener_config(options, listener, self._checks)
            handshakers[listener] = Handshaker(config=config, setup=self._setup, log=self._log)
        return handshakers

    def apply(self, handshakers: Handshakers) -> None:
        """Use the prepared handshakers for new connections."""
        self._stop_accepting()
        self._accepting = [sock for sock in self._accepting if sock.fileno() >= 0]
        self._handshakers = handshakers
        self._setup.pinned_certs = {
            listener: handshaker.config.tls.pinned_certs
            for listener, handshaker in handshakers.items()
            if handshaker is not None and handshaker.config.tls is not None
        }
        for listener, fd in self._sockets.items():
            handshaker = handshakers.get(listener)
            if handshaker is None:
                self._waiting[listener].close()
                self._engine.add_listener(os.dup(fd), self._connect_handler.engine_listener(listener))
                self._engine_listeners.append(listener)
            else:
                scope = trio.CancelScope()
                self._accept_scopes.append(scope)
                self._accepting.append(sock := socket.socket(fileno=os.dup(fd)))
                self._nursery.start_soon(self._accept, sock, handshaker, scope)
        self._setup.on_listeners_changed(engine_accepts=bool(self._engine_listeners))

    def client_handshaker(self, options: Options) -> Handshaker | None:
        """Return a handshaker for the client port, even for plain TCP. Return None while the port accepts no clients."""
        from natsfleet.router.listeners.config import compile_listener_config  # Lazy import: as in `prepare`.
        from natsfleet.router.listeners.handshaker import Handshaker

        if self._handshakers is None or ListenerKind.CLIENT not in self._sockets:
            return None
        return self._handshakers[ListenerKind.CLIENT] or Handshaker(
            config=compile_listener_config(options, ListenerKind.CLIENT), setup=self._setup, log=self._log
        )

    def refresh(self) -> None:
        """Update the INFO that the engine sends to new connections."""
        for listener in self._engine_listeners:
            self._engine.update_listener(self._connect_handler.engine_listener(listener))

    def close(self) -> None:
        """Stop accepting connections. Handshakes in progress may finish."""
        self._stop_accepting()
        for fd in self._sockets.values():
            os.close(fd)
        self._sockets.clear()
        for waiting in self._waiting.values():
            waiting.close()

    async def wait_closed(self) -> None:
        """Wait after `close` until this process holds no listening socket of these."""
        self._engine.totals()  # the engine answers a query after its earlier commands
        while any(sock.fileno() >= 0 for sock in self._accepting):
            await trio.lowlevel.checkpoint()

    def _stop_accepting(self) -> None:
        self._engine.close_listeners()
        self._engine_listeners.clear()
        for scope in self._accept_scopes:
            scope.cancel()
        self._accept_scopes.clear()

    async def _accept(self, sock: socket.socket, handshaker: Handshaker, scope: trio.CancelScope) -> None:
        def on_connection(connection: socket.socket, ip: str, port: int) -> None:
            self._nursery.start_soon(handshaker.handle_connection, connection, ip, port)

        with sock, scope:
            async with trio.open_nursery() as nursery:
                tls = handshaker.config.tls
                if tls is not None and tls.rate is not None:
                    nursery.start_soon(_log_rate_limited, tls.rate, self._log)
                await accept_loop(sock, on_connection, self._log, waiting=self._waiting[handshaker.config.listener])


async def _log_rate_limited(rate: HandshakeRateLimiter, log: Logger) -> None:
    """Log the rejection count at most once per second, until cancelled."""
    while True:
        await trio.sleep(WINDOW_NS / 1e9)
        rejected = rate.take_rejected()
        if rejected:
            log.warn(format_rate_limit_warning(rejected))
