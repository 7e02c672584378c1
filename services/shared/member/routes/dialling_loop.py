"""Dials other servers of the cluster: configured routes for ever, servers that were told of as often as configured.

Promise: a configured route is dialled until it is there, and again when it is gone; whoever is reached once gets all its
connections (`upkeep_loop`). What comes of a connection that is up is the caller's (`Join`).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Final, Protocol

import trio
from msgspec import Struct

from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.route_urls import RouteUrl, parse_route_url
from services.shared.member.routes.actions import Dial
from services.shared.member.routes.handshake import Credentials, DialledHandshake, Failed, Joined, duplicate
from services.shared.member.routes.handshake_loop import (
    HANDSHAKE_S,
    Dialled,
    RouteLayers,
    os_text,
    secure,
    shake_hands,
    turn_away,
)
from services.shared.member.routes.mesh import Mesh
from services.shared.member.routes.pool import Place
from services.shared.member.routes.retrying import RETRY_S, Reporting, retry_after_s
from services.shared.member.routes.route_info import GOSSIP_DEFAULT
from services.shared.member.routes.upkeep_loop import JITTER_S, Upkeep
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger

DIAL_S: Final = 1.0
"""How long a server may take to answer a dial at all (reference: wire protocol 2.13)."""

LEARNED_MAX: Final = 256
"""Servers that were told of and are dialled, at a time."""


class Way(Struct, frozen=True, kw_only=True):
    """How a server is dialled; `configured` is the text of its URL where that is configured."""

    url: RouteUrl
    credentials: Credentials
    configured: str = ""
    gossip_mode: int = GOSSIP_DEFAULT

    @property
    def explicit(self) -> bool:
        """Whether its URL is configured."""
        return bool(self.configured)


class Join(Protocol):
    """Takes a connection on whose handshake is over; says what became of it."""

    def __call__(self, stream: LayeredStream, joined: Joined, /, *, ip: str, port: int, way: Way) -> Dialled:
        """`way` is how the server was dialled."""


class Dialling:
    """Whom one server dials. `upkeep` is told when a dial has ended."""

    def __init__(
        self, mesh: Mesh, options: ClusterOptions, *, layers: RouteLayers, reporting: Reporting, upkeep: Upkeep, join: Join,
        log: Logger,
    ) -> None:  # fmt: skip
        self._mesh = mesh
        self._options = options
        self._layers = layers
        self._reporting = reporting
        self._upkeep = upkeep
        self._join = join
        self._log = log
        self._learning: set[str] = set()
        self._kept: dict[str, trio.CancelScope] = {}
        self.reached: dict[str, str] = {}
        """The server behind each configured route, by its URL, once it was found; empty for this server itself."""
        self.on_reached: Callable[[], None] = lambda: None
        self._untried = set(options.routes)
        self.tried = trio.Event()
        """Every configured route was dialled once, or there is none."""
        if not self._untried:
            self.tried.set()

    def keep(self, nursery: trio.Nursery, routes: Iterable[str]) -> None:
        """Dials these configured routes from now on."""
        for text in routes:
            scope = self._kept[text] = trio.CancelScope()
            nursery.start_soon(self._keep, text, scope)

    def follow(
        self, options: ClusterOptions, *, layers: RouteLayers, reporting: Reporting, gone: Iterable[str]
    ) -> None:  # fmt: skip
        """A reload changed how others are met; the routes that are `gone` are dialled no more."""
        self._options, self._layers, self._reporting = options, layers, reporting
        for text in gone:
            self._kept.pop(text).cancel()

    async def _keep(self, text: str, scope: trio.CancelScope) -> None:
        """A configured route, until it is configured no more."""
        with scope:
            await self._keep_dialling(text)

    async def _keep_dialling(self, text: str) -> None:
        """Dials a configured route until it is there, and again when it is gone."""
        url = parse_route_url(text)
        way = Way(url=url, credentials=Credentials(user=url.user, password=url.password), configured=text)
        attempt, connected = 0, False
        while True:
            attempt += 1
            outcome = await self._dial(way)
            self._untried.discard(text)
            if not self._untried:
                self.tried.set()
            if isinstance(outcome, Failed) and outcome.rejection.self_route:
                self._log.debug(f'Detected route to self, ignoring "{url.address}"')
                self.reached[text] = ""
                self.on_reached()
                return
            server_id = _reached(outcome)
            if server_id:
                attempt, connected = 0, True
                self.reached[text] = server_id
                self.on_reached()
                await self._complete(server_id, way, ours=isinstance(outcome, Joined))
            else:
                self._report(outcome, attempt, connected=connected)
            wait_s = retry_after_s(attempt, backoff=self._options.connect_backoff)
            await trio.sleep(wait_s + random.uniform(0, JITTER_S))

    async def learn(self, dial: Dial) -> None:
        """A server that another one told of: dialled as often as configured, then given up."""
        try:
            url = parse_route_url(dial.url)
        except ValueError as error:
            self._log.debug(f"cannot dial a server that was told of: {error}")
            return
        configured = {parse_route_url(text).address for text in self._options.routes}
        if url.address in configured | self._learning or len(self._learning) >= LEARNED_MAX:
            return
        own = Credentials(user=self._options.user, password=self._options.password)
        way = Way(
            url=url,
            credentials=own if dial.auth_required else Credentials(),
            gossip_mode=dial.gossip_mode,
        )
        self._learning.add(url.address)
        try:
            attempt, connected = 0, False
            while attempt <= self._options.connect_retries:
                attempt += 1
                outcome = await self._dial(way)
                if isinstance(outcome, Failed) and (outcome.rejection.self_route or outcome.rejection.duplicate_of):
                    return  # whoever is there already cares for it
                server_id = _reached(outcome)
                if server_id:
                    attempt, connected = 0, True
                    await self._complete(server_id, way, ours=True)
                else:
                    self._report(outcome, attempt, connected=connected)
                wait_s = 0 if server_id else retry_after_s(attempt, backoff=self._options.connect_backoff)
                await trio.sleep(wait_s + random.uniform(0, JITTER_S))
        finally:
            self._learning.discard(url.address)

    async def _complete(self, server_id: str, way: Way, *, ours: bool) -> None:
        """Keeps the connections to a server complete until it is gone."""

        async def dial(server_id: str, place: Place) -> bool:
            outcome = await self._dial(way, (server_id, place))
            if not isinstance(outcome, Joined):
                name = f'account "{place.account}"' if place.account else f"slot {place.slot}"
                self._log.debug(f"no connection to {way.url.address} for {name}: {_text(outcome)}")
            return isinstance(outcome, Joined)

        self._mesh.solicit(server_id, explicit=way.explicit, url=way.configured)
        await self._upkeep.keep(server_id, dial, delay_s=RETRY_S if way.explicit else 0, ours=ours)

    async def _dial(self, way: Way, wanted: tuple[str, Place] | None = None) -> Dialled:
        handshake = DialledHandshake(
            self._mesh, credentials=way.credentials, gossip_mode=way.gossip_mode, wanted=wanted
        )  # fmt: skip
        outcome: Dialled = "i/o timeout"
        try:
            with trio.move_on_after(DIAL_S):
                stream = await trio.open_tcp_stream(way.url.host, way.url.port)
                outcome = "the handshake took too long"
        except OSError as error:
            return f"dial tcp {way.url.address}: {os_text(error)}"
        if outcome == "i/o timeout":
            return f"dial tcp {way.url.address}: i/o timeout"
        layered = LayeredStream(stream.socket)
        try:
            with stream.socket:
                outcome = await secure(layered, self._layers.dial(way.url.host), self._layers) or outcome
                if layered.tls is None and self._layers.secure:
                    return outcome
                with trio.move_on_after(HANDSHAKE_S):
                    outcome = await shake_hands(layered, handshake, self._layers)
                    if isinstance(outcome, Joined):
                        ip, port = stream.socket.getpeername()[:2]
                        return self._join(layered, outcome, ip=ip, port=port, way=way)
                    if isinstance(outcome, Failed):
                        await turn_away(layered, outcome, way.url.address, self._log)
        except OSError as error:
            return os_text(error)
        finally:
            handshake.release()
            self._upkeep.changed()
        if isinstance(outcome, str) and handshake.info is not None and self._mesh.knows(handshake.info.server_id):
            # It hung up because it had dialled us meanwhile.
            return duplicate(handshake.info)
        return outcome

    def _report(self, outcome: Dialled, attempt: int, *, connected: bool) -> None:
        """A failure to connect; those that are not to be reported go to the debug log."""
        again = "re-" if connected else ""
        due = self._reporting.is_due(attempt, connected_before=connected)
        write = self._log.error if due else self._log.debug
        write(f"Error trying to {again}connect to route (attempt {attempt}): {_text(outcome)}")


def _text(outcome: Dialled) -> str:
    """Why there is no connection."""
    return outcome if isinstance(outcome, str) else outcome.text if isinstance(outcome, Failed) else ""


def _reached(outcome: Dialled) -> str:
    """The id of the server that is connected, by this dial or otherwise."""
    if isinstance(outcome, Joined):
        return outcome.info.server_id
    return outcome.rejection.duplicate_of if isinstance(outcome, Failed) else ""
