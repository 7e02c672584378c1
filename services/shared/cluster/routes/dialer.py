"""Dials explicit (configured) and implicit (gossiped) routes.

Explicit routes are retried forever, implicit ones `connect_retries` times. After the first connection to a server,
`PoolConnector` opens the rest of the pool.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Final, Protocol

import trio
from msgspec import Struct

from services.shared.cluster.routes.actions import Dial
from services.shared.cluster.routes.backoff import RETRY_S, ErrorReporting, retry_after_s
from services.shared.cluster.routes.handshake import (
    Credentials,
    Established,
    Failed,
    OutboundHandshake,
    duplicate_route,
)
from services.shared.cluster.routes.handshake_io import (
    HANDSHAKE_TIMEOUT_S,
    HandshakeResult,
    RouteLayers,
    format_socket_error,
    reject_peer,
    run_handshake,
    start_tls,
)
from services.shared.cluster.routes.mesh import Mesh
from services.shared.cluster.routes.pool import RouteKey
from services.shared.cluster.routes.pool_connector import JITTER_S, PoolConnector
from services.shared.cluster.routes.protocol import GOSSIP_DEFAULT
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.urls.routes import RouteUrl, parse_route_url
from services.shared.net.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger

DIAL_TIMEOUT_S: Final = 1.0
"""TCP connect timeout."""

IMPLICIT_ROUTES_MAX: Final = 256
"""Maximum number of implicit routes dialed concurrently."""


class RouteSettings(Struct, frozen=True, kw_only=True):
    """The route settings that a reload replaces together."""

    options: ClusterOptions
    layers: RouteLayers
    reporting: ErrorReporting


class DialTarget(Struct, frozen=True, kw_only=True):
    """A URL and credentials to dial. `configured` is the original URL string of an explicit route."""

    url: RouteUrl
    credentials: Credentials
    configured: str = ""
    gossip_mode: int = GOSSIP_DEFAULT

    @property
    def explicit(self) -> bool:
        """Whether the URL comes from the configuration."""
        return bool(self.configured)


class RegisterRoute(Protocol):
    """Callback that registers a route after its handshake."""

    def __call__(
        self, stream: LayeredStream, established: Established, /, *, ip: str, port: int, target: DialTarget
    ) -> HandshakeResult:
        """Register the route dialed at `target` and return the result."""


class RouteDialer:
    """Dials outbound routes, notifying `pool_connector` when an attempt ends."""

    def __init__(
        self,
        mesh: Mesh,
        settings: RouteSettings,
        *,
        pool_connector: PoolConnector,
        register: RegisterRoute,
        log: Logger,
    ) -> None:
        self._mesh = mesh
        self._settings = settings
        self._pool_connector = pool_connector
        self._register = register
        self._log = log
        self._implicit: set[str] = set()
        self._explicit: dict[str, trio.CancelScope] = {}
        self.server_ids: dict[str, str] = {}
        """The server ID found at each configured URL; empty for a route to self."""
        self.on_identified: Callable[[], None] = lambda: None
        self._untried = set(settings.options.routes)
        self.tried = trio.Event()
        """Set once every configured route has been tried."""
        if not self._untried:
            self.tried.set()

    def add_routes(self, nursery: trio.Nursery, routes: Iterable[str]) -> None:
        """Start dialing the given explicit routes."""
        for text in routes:
            scope = self._explicit[text] = trio.CancelScope()
            nursery.start_soon(self._run_explicit, text, scope)

    def reload(self, settings: RouteSettings, *, removed: Iterable[str]) -> None:
        """Apply reloaded options and stop dialing the `removed` routes."""
        self._settings = settings
        for text in removed:
            self._explicit.pop(text).cancel()

    async def _run_explicit(self, text: str, scope: trio.CancelScope) -> None:
        """Maintain an explicit route until a reload removes it."""
        with scope:
            await self._dial_forever(text)

    async def _dial_forever(self, text: str) -> None:
        """Connect an explicit route, and reconnect whenever it is lost."""
        url = parse_route_url(text)
        target = DialTarget(url=url, credentials=Credentials(user=url.user, password=url.password), configured=text)
        attempt, connected = 0, False
        while True:
            attempt += 1
            outcome = await self._dial(target)
            self._untried.discard(text)
            if not self._untried:
                self.tried.set()
            if isinstance(outcome, Failed) and outcome.rejection.self_route:
                self._log.debug(f'Detected route to self, ignoring "{url.address}"')
                self.server_ids[text] = ""
                self.on_identified()
                return
            server_id = _connected_server_id(outcome)
            if server_id:
                attempt, connected = 0, True
                self.server_ids[text] = server_id
                self.on_identified()
                await self._fill_pool(server_id, target, solicited=isinstance(outcome, Established))
            else:
                self._log_failure(outcome, attempt, connected=connected)
            wait_s = retry_after_s(attempt, backoff=self._settings.options.connect_backoff)
            await trio.sleep(wait_s + random.uniform(0, JITTER_S))

    async def dial_implicit(self, dial: Dial) -> None:
        """Dial a server discovered through gossip, giving up after `connect_retries` retries."""
        try:
            url = parse_route_url(dial.url)
        except ValueError as error:
            self._log.debug(f"Ignoring implicit route with invalid URL: {error}")
            return
        configured = {parse_route_url(text).address for text in self._settings.options.routes}
        if url.address in configured | self._implicit or len(self._implicit) >= IMPLICIT_ROUTES_MAX:
            return
        credentials = Credentials(user=self._settings.options.user, password=self._settings.options.password)
        target = DialTarget(
            url=url,
            credentials=credentials if dial.auth_required else Credentials(),
            gossip_mode=dial.gossip_mode,
        )
        self._implicit.add(url.address)
        try:
            attempt, connected = 0, False
            while attempt <= self._settings.options.connect_retries:
                attempt += 1
                outcome = await self._dial(target)
                if isinstance(outcome, Failed) and (outcome.rejection.self_route or outcome.rejection.duplicate_of):
                    return  # A route to self, or already connected.
                server_id = _connected_server_id(outcome)
                if server_id:
                    attempt, connected = 0, True
                    await self._fill_pool(server_id, target, solicited=True)
                else:
                    self._log_failure(outcome, attempt, connected=connected)
                wait_s = 0 if server_id else retry_after_s(attempt, backoff=self._settings.options.connect_backoff)
                await trio.sleep(wait_s + random.uniform(0, JITTER_S))
        finally:
            self._implicit.discard(url.address)

    async def _fill_pool(self, server_id: str, target: DialTarget, *, solicited: bool) -> None:
        """Keep the route pool to a server full until the server disconnects."""

        async def dial(server_id: str, key: RouteKey) -> bool:
            outcome = await self._dial(target, (server_id, key))
            if not isinstance(outcome, Established):
                name = f'account "{key.account}"' if key.account else f"slot {key.slot}"
                self._log.debug(f"Failed to open route to {target.url.address} for {name}: {_failure_message(outcome)}")
            return isinstance(outcome, Established)

        self._mesh.solicit(server_id, explicit=target.explicit, url=target.configured)
        await self._pool_connector.maintain(
            server_id, dial, delay_s=RETRY_S if target.explicit else 0, solicited=solicited
        )

    async def _dial(self, target: DialTarget, expected: tuple[str, RouteKey] | None = None) -> HandshakeResult:
        handshake = OutboundHandshake(
            self._mesh, credentials=target.credentials, gossip_mode=target.gossip_mode, expected=expected
        )
        outcome: HandshakeResult = "i/o timeout"
        try:
            with trio.move_on_after(DIAL_TIMEOUT_S):
                stream = await trio.open_tcp_stream(target.url.host, target.url.port)
                outcome = "handshake timed out"
        except OSError as error:
            return f"dial tcp {target.url.address}: {format_socket_error(error)}"
        if outcome == "i/o timeout":
            return f"dial tcp {target.url.address}: i/o timeout"
        layered = LayeredStream(stream.socket)
        try:
            with stream.socket:
                layers = self._settings.layers
                if failure := await start_tls(layered, layers.dial(target.url.host), layers):
                    return failure
                with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
                    outcome = await run_handshake(layered, handshake, self._settings.layers)
                    if isinstance(outcome, Established):
                        ip, port = stream.socket.getpeername()[:2]
                        return self._register(layered, outcome, ip=ip, port=port, target=target)
                    if isinstance(outcome, Failed):
                        await reject_peer(layered, outcome, target.url.address, self._log)
        except OSError as error:
            return format_socket_error(error)
        finally:
            handshake.release()
            self._pool_connector.notify()
        if isinstance(outcome, str) and handshake.info is not None and self._mesh.knows(handshake.info.server_id):
            # The peer closed this connection because its own dial succeeded first.
            return duplicate_route(handshake.info)
        return outcome

    def _log_failure(self, outcome: HandshakeResult, attempt: int, *, connected: bool) -> None:
        """Log a failed attempt as an error if a report is due, otherwise at debug level."""
        again = "re-" if connected else ""
        due = self._settings.reporting.is_due(attempt, connected_before=connected)
        write = self._log.error if due else self._log.debug
        write(f"Error trying to {again}connect to route (attempt {attempt}): {_failure_message(outcome)}")


def _failure_message(outcome: HandshakeResult) -> str:
    return outcome if isinstance(outcome, str) else outcome.text if isinstance(outcome, Failed) else ""


def _connected_server_id(outcome: HandshakeResult) -> str:
    """Return the server's ID if it is connected, by this attempt or an existing route."""
    if isinstance(outcome, Established):
        return outcome.info.server_id
    return outcome.rejection.duplicate_of if isinstance(outcome, Failed) else ""
