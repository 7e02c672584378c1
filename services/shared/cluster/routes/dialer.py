"""Dials explicit (configured) and implicit (gossiped) routes.

Explicit routes are retried forever, implicit ones `connect_retries` times. After the first connection to a server,
`PoolConnector` opens the rest of the pool.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol, TypeAlias

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.cluster.links.dial import (
    JITTER_S,
    RETRY_S,
    ErrorReporting,
    Link,
    LinkError,
    dial,
    format_socket_error,
    resolve,
    retry_after_s,
)
from natsfleet.shared.cluster.links.handshake import (
    Credentials,
)
from natsfleet.shared.cluster.links.handshake_io import (
    TIMED_OUT,
    run_handshake,
    send_error,
)
from natsfleet.shared.cluster.links.tls import LinkTls
from natsfleet.shared.cluster.routes.addresses import SELF, RouteAddresses
from natsfleet.shared.cluster.routes.handshake import (
    Established,
    Failed,
    OutboundHandshake,
    OutboundRaftHandshake,
    RaftAgreed,
    duplicate_route,
)
from natsfleet.shared.cluster.routes.mesh import Dial, Mesh
from natsfleet.shared.cluster.routes.pool import RouteKey
from natsfleet.shared.cluster.routes.pool_connector import PoolConnector
from natsfleet.shared.cluster.routes.protocol import GOSSIP_DEFAULT
from natsfleet.shared.cluster.routes.raft_connections import RaftConnections
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.urls import RouteUrl, is_ip_address, parse_route_url
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger

HandshakeResult: TypeAlias = Established | Failed | str
"""A handshake outcome, or an error message if the connection failed."""

REFRESH_S: Final = 10.0
"""Interval between lookups of a name whose servers are all connected, because it may gain addresses."""

IMPLICIT_ROUTES_MAX: Final = 256
"""Maximum number of implicit routes dialed concurrently."""


class RouteSettings(Struct, frozen=True, kw_only=True):
    """The route settings that a reload replaces together."""

    options: ClusterOptions
    tls: LinkTls
    reporting: ErrorReporting


class DialTarget(Struct, frozen=True, kw_only=True):
    """A URL to dial. `configured` is the original URL string of an explicit route.

    `ip` selects one address of the URL's host. Otherwise each gets its turn. An explicit route has no `credentials`,
    because a reload can change them.
    """

    url: RouteUrl
    ip: str = ""
    credentials: Credentials | None = None
    configured: str = ""
    gossip_mode: int = GOSSIP_DEFAULT

    @property
    def explicit(self) -> bool:
        """Whether the URL comes from the configuration."""
        return bool(self.configured)


class RegisterRoute(Protocol):
    """Callback that registers a route after its handshake."""

    def __call__(self, link: Link, established: Established, /, *, target: DialTarget) -> HandshakeResult:
        """Register the route dialed at `target` and return the result."""


class RouteDialer:
    """Dials outbound routes, notifying `pool_connector` when an attempt ends."""

    def __init__(
        self,
        mesh: Mesh,
        settings: RouteSettings,
        *,
        pool_connector: PoolConnector,
        raft: RaftConnections,
        register: RegisterRoute,
        log: Logger,
    ) -> None:
        self._mesh = mesh
        self._settings = settings
        self._pool_connector = pool_connector
        self._raft = raft
        self._register = register
        self._log = log
        self._implicit: set[str] = set()
        self._explicit: dict[str, trio.CancelScope] = {}
        self.server_ids: dict[str, str] = {}
        """The server ID found at each configured URL; empty for a route to self."""
        self.unreached: dict[str, list[str]] = {}
        """By configured URL, the addresses of further servers that its name stands for and that are not connected."""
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
            self.unreached.pop(text, None)

    async def _run_explicit(self, text: str, scope: trio.CancelScope) -> None:
        """Maintain an explicit route until a reload removes it."""
        url = parse_route_url(text)
        target = DialTarget(url=url, configured=text)
        with scope:
            async with trio.open_nursery() as pools:
                await self._dial_forever(target, pools)

    async def _dial_forever(self, target: DialTarget, pools: trio.Nursery) -> None:
        """Connect to every server behind an explicit route, and reconnect whenever one is lost."""
        addresses, lost, failures = RouteAddresses(), trio.Event(), dict[str, HandshakeResult]()
        attempt, connected = 0, False

        async def keep(ip: str, server_id: str, solicited: bool) -> None:
            await self._fill_pool(server_id, replace(target, ip=ip), solicited=solicited)
            addresses.on_lost(ip)
            self._publish(target, addresses)
            lost.set()

        async def connect(ip: str) -> None:
            nonlocal attempt, connected
            outcome = await self._dial(replace(target, ip=ip))
            if isinstance(outcome, Failed) and outcome.rejection.self_route:
                self._log.debug(f'Detected route to self, ignoring "{replace(target.url, host=ip).address}"')
                addresses.on_reached(ip, SELF)
            elif server_id := _connected_server_id(outcome):
                attempt, connected = 0, True
                addresses.on_reached(ip, server_id)
                pools.start_soon(keep, ip, server_id, isinstance(outcome, Established))
            else:
                failures[ip] = outcome
            self._publish(target, addresses)

        while True:
            lost = trio.Event()
            failures.clear()
            problems: list[HandshakeResult]
            try:
                ips = addresses.on_resolved(await resolve(target.url.host))
            except LinkError as error:
                problems = [] if addresses.server_id is not None and not addresses.unreached else [str(error)]
            else:
                self._publish(target, addresses)
                async with trio.open_nursery() as dials:
                    for ip in ips:
                        dials.start_soon(connect, ip)
                problems = [failures[ip] for ip in addresses.unreached if ip in failures]
            self._untried.discard(target.configured)
            if not self._untried:
                self.tried.set()
            attempt = attempt + 1 if problems else 0
            for problem in problems:
                self._log_failure(problem, attempt, connected=connected)
            if not problems and is_ip_address(target.url.host):
                await lost.wait()
            elif not problems and self._mesh.servers:  # A server that is alone keeps looking at the usual pace.
                with trio.move_on_after(REFRESH_S):
                    await lost.wait()
            wait_s = retry_after_s(attempt, backoff=self._settings.options.connect_backoff)
            await trio.sleep(wait_s + random.uniform(0, JITTER_S))

    def _publish(self, target: DialTarget, addresses: RouteAddresses) -> None:
        """Update `server_ids` and `unreached`. A URL keeps the ID of a server that has disconnected."""
        text, server_id = target.configured, addresses.server_id
        before = self.server_ids.get(text), self.unreached.get(text, [])
        if server_id is not None:
            self.server_ids[text] = server_id
        elif self.server_ids.get(text) == SELF:
            del self.server_ids[text]
        # While no server is connected, the URL itself stands for one of them.
        further = addresses.unreached[1:] if server_id is None else addresses.unreached
        self.unreached[text] = [replace(target.url, host=ip).address for ip in further]
        if (self.server_ids.get(text), self.unreached[text]) != before:
            self.on_identified()

    async def dial_implicit(self, gossip: Dial) -> None:
        """Dial a server discovered through gossip, giving up after `connect_retries` retries."""
        try:
            url = parse_route_url(gossip.url)
        except ValueError as error:
            self._log.debug(f"Ignoring implicit route with invalid URL: {error}")
            return
        configured = {parse_route_url(text).address for text in self._settings.options.routes}
        if url.address in configured | self._implicit or len(self._implicit) >= IMPLICIT_ROUTES_MAX:
            return
        credentials = Credentials(user=self._settings.options.user, password=self._settings.options.password)
        target = DialTarget(
            url=url,
            credentials=credentials if gossip.auth_required else Credentials(),
            gossip_mode=gossip.gossip_mode,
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

        async def dial_route(server_id: str, key: RouteKey) -> bool:
            outcome = await self._dial(target, (server_id, key))
            if not isinstance(outcome, Established):
                name = f'account "{key.account}"' if key.account else f"slot {key.slot}"
                self._log.debug(f"Failed to open route to {target.url.address} for {name}: {_failure_message(outcome)}")
            return isinstance(outcome, Established)

        self._mesh.solicit(server_id, explicit=target.explicit, url=target.configured)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._raft.maintain, server_id, partial(self._dial_raft, target, server_id))
            await self._pool_connector.maintain(
                server_id, dial_route, delay_s=RETRY_S if target.explicit else 0, solicited=solicited
            )
            nursery.cancel_scope.cancel()

    def _choose_credentials(self, target: DialTarget) -> Credentials:
        if target.credentials is not None:
            return target.credentials
        user, password = self._settings.options.choose_login(target.url)
        return Credentials(user=user, password=password)

    async def _dial_raft(self, target: DialTarget, server_id: str) -> str:
        settings = self._settings

        async def connect(link: Link) -> str:
            await settings.tls.connect(link.stream, target.url.host)
            handshake = OutboundRaftHandshake(self._mesh, server_id, self._choose_credentials(target))
            outcome = await run_handshake(link.stream, handshake)
            if not isinstance(outcome, RaftAgreed):
                return TIMED_OUT if outcome is None else outcome.text
            await self._raft.wait_for_offer()
            if settings.options != self._settings.options:
                return "a reload has changed the cluster's options during the handshake"
            self._raft.hand_over(link, outcome, was_dialed=True)
            return ""

        with Boundary(self._log, "a route handshake"):
            return await dial(target.ip or target.url.host, target.url.port, connect, is_final=lambda text: not text)
        return DESCRIPTION

    async def _dial(self, target: DialTarget, expected: tuple[str, RouteKey] | None = None) -> HandshakeResult:
        with Boundary(self._log, "a route handshake"):
            connect = partial(self._connect, target, expected)
            return await dial(target.ip or target.url.host, target.url.port, connect, is_final=_is_connected)
        return DESCRIPTION

    async def _connect(self, target: DialTarget, expected: tuple[str, RouteKey] | None, link: Link) -> HandshakeResult:
        await self._settings.tls.connect(link.stream, target.url.host)
        handshake = OutboundHandshake(
            self._mesh, credentials=self._choose_credentials(target), gossip_mode=target.gossip_mode, expected=expected
        )
        thresholds_ns = self._settings.options.compression.rtt_thresholds_ns
        try:
            outcome = await run_handshake(link.stream, handshake, rtt_thresholds_ns=thresholds_ns) or TIMED_OUT
            if isinstance(outcome, Established):
                return self._register(link, outcome, target=target)
            if isinstance(outcome, Failed):
                await reject_peer(link, outcome, self._log)
        except (LinkError, OSError) as error:
            outcome = format_socket_error(error)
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


async def reject_peer(link: Link, failed: Failed, log: Logger) -> None:
    """Log a failed handshake and send its -ERR, if any."""
    rejection = failed.rejection
    (log.debug if rejection.self_route or rejection.duplicate_of else log.error)(f"{link.address} - {failed.text}")
    await send_error(link.stream, rejection.text)


def _is_connected(outcome: HandshakeResult) -> bool:
    return bool(_connected_server_id(outcome))


def _failure_message(outcome: HandshakeResult) -> str:
    return outcome if isinstance(outcome, str) else outcome.text if isinstance(outcome, Failed) else ""


def _connected_server_id(outcome: HandshakeResult) -> str:
    """Return the server's ID if it is connected, by this attempt or an existing route."""
    if isinstance(outcome, Established):
        return outcome.info.server_id
    return outcome.rejection.duplicate_of if isinstance(outcome, Failed) else ""
