"""Accepts and keeps the routes of one server. All decisions are the machines' (`handshake`, `mesh`).

A route that is up belongs to the `Carrier`, which reports what it hears (`heard`) and when it ends (`closed`).
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final, assert_never

import trio

from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.route_urls import parse_route_url
from services.shared.member.cluster_face import Face
from services.shared.member.routes.actions import Action, Dial, Drop, Forget, Tell, TellAgain
from services.shared.member.routes.carrier import Carrier, Gateways
from services.shared.member.routes.dialling_loop import Dialling, Way
from services.shared.member.routes.handshake import (
    AcceptedHandshake,
    CheckPassword,
    Credentials,
    Failed,
    Joined,
    duplicate,
    knows,
)
from services.shared.member.routes.handshake_loop import (
    HANDSHAKE_S,
    Dialled,
    RouteLayers,
    matches,
    secure,
    shake_hands,
    turn_away,
)
from services.shared.member.routes.introduction import Member
from services.shared.member.routes.mesh import Mesh
from services.shared.member.routes.peer import Peer
from services.shared.member.routes.pool import Place, Pooling, Rejection
from services.shared.member.routes.reloaded import renewal
from services.shared.member.routes.retrying import RETRY_S, Reporting
from services.shared.member.routes.route_info import GOSSIP_DEFAULT, MalformedLineError, parse_info
from services.shared.member.routes.upkeep_loop import Upkeep
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason

PROBE_S: Final = 2.0
"""How long a route may stay silent after a PING when its server comes by another connection."""

HANDSHAKES_MAX: Final = 256
"""Accepted connections whose handshake goes on, at a time."""

_LATE: Final = Failed(
    rejection=Rejection(reason=CloseReason.AUTHENTICATION_TIMEOUT, text=errors.AUTHENTICATION_TIMEOUT),
    text="authentication timeout",
)


class MeshLoops:
    """The routes of this server. `on_change` is told whenever what clients should know of the cluster changes."""

    def __init__(
        self, mesh: Mesh, options: ClusterOptions, *, carrier: Carrier, layers: RouteLayers, reporting: Reporting,
        on_change: Callable[[Face], None], log: Logger,
    ) -> None:  # fmt: skip
        self.mesh = mesh
        self.gateways: Gateways | None = None
        self.on_routes: Callable[[], None] = lambda: None
        """Called when a route has come up or ended."""
        self._options = options
        self._carrier = carrier
        self._layers = layers
        self._on_change = on_change
        self._log = log
        self._face = mesh.face
        self._upkeep = Upkeep(mesh)
        self.dialling = Dialling(
            mesh, options, layers=layers, reporting=reporting, upkeep=self._upkeep, join=self._join, log=log
        )  # fmt: skip
        self._probed: set[int] = set()
        self._handshakes = 0

    async def run(self, door: socket.socket) -> None:
        """Accepts from `door` and dials the configured routes, for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.dialling.keep(nursery, dict.fromkeys(self._options.routes))
            while True:
                await trio.lowlevel.wait_readable(door)
                try:
                    connection, address = door.accept()
                except (BlockingIOError, ConnectionAbortedError):
                    continue
                except OSError as error:
                    self._log.error(f"Error accepting a route: {error}; trying again in {RETRY_S} s")
                    await trio.sleep(RETRY_S)
                    continue
                if self._handshakes >= HANDSHAKES_MAX:
                    connection.close()
                    continue
                connection.setblocking(False)
                nursery.start_soon(self._accepted, connection, address[0].removeprefix("::ffff:"), address[1])

    # What the carrier reports.

    def heard(self, cid: int, text: bytes) -> None:
        """INFO came over a route."""
        try:
            info = parse_info(text)
        except MalformedLineError as error:
            self._log.error(f"rid:{cid} - Error processing route INFO: {error}")
            self._carrier.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return
        if self.gateways is not None and info.members.get("gateway_cmd"):
            self.gateways.member_told(info.members)
        self._carry_out(self.mesh.hear(cid, info))
        self._tell_gateways(info.server_id)
        self._carrier.proceed(cid)
        self._changed()

    def closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """A connection has ended; true when it was a route."""
        peer = self.mesh.leave(cid)
        if peer is None:
            return False
        self._tell_gateways(peer.info.server_id)
        prefix = _prefix(peer)
        if detail:
            self._log.error(f"{prefix} - {detail}")
        self._log.info(f"{prefix} - Router connection closed: {reason.text} - Remote: {_name(peer)}")
        self._upkeep.changed()
        self._changed()
        self.on_routes()
        return True

    def prefix(self, cid: int) -> str:
        """How the log names a route; empty for what is none."""
        peer = self.mesh.of_connection(cid)
        return "" if peer is None else _prefix(peer)

    def _tell_gateways(self, server_id: str) -> None:
        """Something may have changed in how a server of this cluster is reached."""
        if self.gateways is None:
            return
        peer = self.mesh.reached(server_id)
        if peer is None:
            self.gateways.member_left(server_id)
        else:
            self.gateways.member_is_at(peer)

    def retire(self) -> None:
        """Lame duck mode: tells the other servers."""
        self._carry_out(self.mesh.retire())

    def follow(
        self, member: Member, pooling: Pooling, *, options: ClusterOptions, layers: RouteLayers, reporting: Reporting
    ) -> None:  # fmt: skip
        """A reload changed what this server is, and how it meets others."""
        before, self._options, self._layers = self._options, options, layers
        change = renewal(old=before, new=options, peers=self.mesh.peers)
        self.dialling.follow(options, layers=layers, reporting=reporting, gone=change.gone)
        for peer in self.mesh.peers:
            if peer.url in change.gone:
                self._log.info(f"Removed route nats://{parse_route_url(peer.url).address}")
        self._carry_out([*change.drops, *self.mesh.follow(member, pooling)])
        self._carrier.compress([peer.cid for peer in self.mesh.peers], options.compression)
        for peer in change.recheck:
            self._nursery.start_soon(self._ask_again, peer)
        self.dialling.keep(self._nursery, change.new)
        self._upkeep.changed()
        self._changed()

    async def _ask_again(self, peer: Peer) -> None:
        """Whoever has dialled us may be let in no more."""
        own = Credentials(user=self._options.user, password=self._options.password)
        if peer.connect is None or self._layers.vouching is not None:
            return
        known = knows(own, peer.connect)
        if isinstance(known, CheckPassword):
            known = await matches(known)
        if not known and self.mesh.of_connection(peer.cid) is not None:
            self._log.error(f"{_prefix(peer)} - authentication error")
            self._carrier.close(peer.cid, CloseReason.AUTHENTICATION_FAILURE, errors.AUTHORIZATION_VIOLATION)

    # Connections on their way.

    async def _accepted(self, connection: socket.socket, ip: str, port: int) -> None:
        own = Credentials(user=self._options.user, password=self._options.password)
        timeout_ns = self._options.auth_timeout_ns
        self._handshakes += 1
        try:
            with connection:
                stream = LayeredStream(trio.socket.from_stdlib_socket(connection))
                failure = await secure(stream, self._layers.accept(), self._layers)
                if failure:
                    self._log.error(f"{ip}:{port} - {failure}")
                    return
                handshake = AcceptedHandshake(self.mesh, wanted=own, vouched=self._layers.vouched(stream.tls))
                outcome: Dialled = _LATE
                with trio.move_on_after(HANDSHAKE_S if timeout_ns is None else timeout_ns / 1e9):
                    outcome = await shake_hands(stream, handshake, self._layers)
                match outcome:
                    case Joined():
                        await self._let_own_dial_end(outcome.info.server_id, outcome.place)
                        self._join(stream, outcome, ip=ip, port=port)
                    case Failed():
                        if outcome.rejection.duplicate_of:
                            self._nursery.start_soon(self._probe, outcome.rejection)
                        await turn_away(stream, outcome, f"{ip}:{port}", self._log)
                    case str():
                        self._log.debug(f"{ip}:{port} - a route was lost while it came up: {outcome}")
                    case _:
                        assert_never(outcome)
        finally:
            self._handshakes -= 1

    async def _let_own_dial_end(self, server_id: str, place: Place) -> None:
        """Of two that dial each other at once one has to wait."""
        with trio.move_on_after(HANDSHAKE_S):
            while self.mesh.has_to_wait(server_id, place):
                await self._upkeep.wait()

    async def _probe(self, rejection: Rejection) -> None:
        """A server that is connected comes again: perhaps its first connection is dead, and only we do not know yet."""
        peer = self.mesh.at(rejection.duplicate_of, rejection.place)
        if peer is None or peer.cid in self._probed:
            return
        self._probed.add(peer.cid)
        try:
            before = self._carrier.last_heard_ns(peer.cid)
            self._carrier.tell_peer(peer.cid, b"PING\r\n")
            await trio.sleep(PROBE_S)
            if before and self._carrier.last_heard_ns(peer.cid) == before:
                self._carrier.close(peer.cid, CloseReason.STALE_CONNECTION)
        finally:
            self._probed.discard(peer.cid)

    def _join(self, stream: LayeredStream, joined: Joined, *, ip: str, port: int, way: Way | None = None) -> Dialled:
        if self.mesh.duplicate(joined.info, joined.place) is not None:
            # It came by another connection while this one was being answered.
            return duplicate(joined.info)
        cid = self._carrier.next_cid()
        peer = Peer(
            cid=cid, info=joined.info, ip=ip, port=port, solicited=way is not None,
            explicit=way is not None and way.explicit, place=joined.place,
            url=way.configured if way is not None else "", compression=joined.compression, connect=joined.connect,
        )  # fmt: skip
        actions = self.mesh.join(peer, dial_mode=way.gossip_mode if way is not None else GOSSIP_DEFAULT)
        self._log.info(f"{_prefix(peer)} - Route connection created")
        self._log.debug(f'{_prefix(peer)} - Registering remote route "{joined.info.server_id}"')
        # Clients first: once the peer hears from us, whoever comes is told of it.
        self._changed()
        place = self.mesh.carried(joined.info, joined.place)
        fd, layers = stream.give_away(joined.rest)
        self._carrier.carry(fd, layers, place, peer, headers=joined.headers)
        self._tell_gateways(joined.info.server_id)
        self._carry_out(actions)
        self._upkeep.changed()
        self.on_routes()
        return joined

    def _carry_out(self, actions: list[Action]) -> None:
        for action in actions:
            match action:
                case Tell():
                    self._carrier.tell_peer(action.cid, action.line)
                case TellAgain():
                    self._carrier.tell_again(action.cid)
                case Drop():
                    self._carrier.close(action.cid, action.reason)
                case Forget():
                    self._carrier.forget_interest(action.cid, action.account)
                case Dial():
                    self._nursery.start_soon(self.dialling.learn, action)
                case _:
                    assert_never(action)

    def _changed(self) -> None:
        face = self.mesh.face
        if face != self._face:
            if face.name != self._face.name:
                self._log.info(f"Cluster name updated to {face.name}")
            self._face = face
            self._on_change(face)


def _name(peer: Peer) -> str:
    return peer.info.server_name or peer.info.server_id


def _prefix(peer: Peer) -> str:
    return f"{peer.ip}:{peer.port} - rid:{peer.cid}"
