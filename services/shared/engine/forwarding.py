"""The forwarding engine as the control plane uses it: typed values down, events up.

All methods but `totals`, `wanted` and `set_permit` return at once; those wait for the end of the forwarding thread's current
batch, which is short. Questions about what there is are asked of the `views`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from services.shared.engine import _native
from services.shared.engine.events import Event, decode_event
from services.shared.engine.handover import Door, Handover, Watch
from services.shared.engine.layers import S2Session, TlsSession, WebsocketLayer, WebsocketSession
from services.shared.engine.rules import Imports, Mappings, Permit
from services.shared.engine.views import EngineViews, ForwardingViews
from services.shared.wire.close_reasons import CloseReason

_ESCAPES: Final = {ord(blank): f"%{ord(blank):02X}" for blank in " \t\r\n"}
"""An account name is one argument of a control line."""


class EngineControl:
    """What the control plane may ask of an engine, however it is driven."""

    __slots__ = ("_engine",)

    _engine: _native.Engine | _native.ManualEngine

    def events(self, *, at_most: int) -> list[Event]:
        """Remove and return up to `at_most` pending events."""
        return [decode_event(raw) for raw in self._engine.events(at_most)]

    def dropped_events(self) -> int:
        """How many events nobody took in time."""
        return self._engine.dropped_events()

    def waiting_events(self) -> int:
        """How many events nobody has taken yet."""
        return self._engine.waiting_events()

    def configure(self, limits: dict[str, object]) -> None:
        """Replaces the limits that hold for all connections."""
        self._engine.configure(limits)

    def install_account(self, number: int, mappings: Mappings | None = None) -> None:
        """Makes an account known, or replaces its mappings."""
        self._engine.install_account(number, mappings)

    def install_imports(self, changes: Sequence[tuple[int, Imports]]) -> None:
        """Replaces what these accounts import, all at once."""
        self._engine.install_imports(changes)

    def next_cid(self) -> int:
        """A client id for a connection that is going to be adopted."""
        return self._engine.next_cid()

    def readmit(self, handover: Handover) -> None:
        """Answers the CONNECT of a connection: it goes on as the handover says, without its old subscriptions."""
        self._engine.readmit(handover.as_mapping())

    def close(self, cid: int, reason: CloseReason, text: str | None = None) -> None:
        """Closes a connection, after an `-ERR` if there is a text."""
        self._engine.close(cid, reason, text)

    def announce(self, cids: Sequence[int], info: bytes) -> None:
        """Sends an INFO to connections that want it; those before their first PONG get it with that."""
        self._engine.announce(cids, info)

    def set_permit(self, cid: int, permit: Permit | None) -> list[str]:
        """Replaces what a connection may do; returns the subscriptions that it lost, for the log."""
        return self._engine.set_permit(cid, permit)

    def set_limits(self, cid: int, *, payload_max: int, subs_max: int) -> None:
        """Replaces the limits of a connection."""
        self._engine.set_limits(cid, payload_max, subs_max)

    def set_about(self, cid: int, about: bytes) -> None:
        """Replaces the note about a connection."""
        self._engine.set_about(cid, about)

    def set_client_info(self, cid: int, info: tuple[bytes, bytes, bytes] | None) -> None:
        """Replaces what services of other accounts may know about a connection."""
        self._engine.set_client_info(cid, info)

    def subscribe(self, *, account: int, subject: bytes, tag: int, queue: bytes | None = None) -> None:
        """Asks for what is published on a subject: `deliver` events with the tag."""
        self._engine.subscribe(account, subject, tag, queue)

    def publish(self, messages: Sequence[tuple[int, bytes, bytes, int, bytes]]) -> None:
        """Publishes messages `(account, subject, reply, header_bytes, body)`."""
        self._engine.publish(messages)

    def totals(self) -> dict[str, int]:
        """Counters of the whole engine."""
        return self._engine.totals()

    @property
    def views(self) -> EngineViews:
        """What there is, for whoever asks."""
        return EngineViews(self._engine)

    def interest_stamp(self, account: int) -> int:
        """A number that is another one once the interest in this account has changed, as of the events taken last.

        0 is unknown. Nobody waits for the answer; one account can be followed, from the first question on.
        """
        return self._engine.interest_stamp(account)

    def wanted(self, account: int, subjects: Sequence[bytes]) -> tuple[int, list[bool]]:
        """The stamp as of now, and for each subject whether anybody else would get what is published on it in this account.

        With a stamp of 0 the answers hold for the moment only.
        """
        return self._engine.wanted(account, subjects)


class Forwarding(EngineControl):
    """The engine of one router. Owns the forwarding thread and every socket given to it.

    With `crew` so many threads more read and write for the forwarding thread (ADR-0011).
    """

    __slots__ = ()

    _engine: _native.Engine

    def __init__(self, limits: dict[str, object], *, seed: int, crew: int) -> None:
        self._engine = _native.Engine(limits, seed, crew)

    @property
    def native(self) -> _native.Engine:
        """The engine itself, for what works beside it in this package."""
        return self._engine

    @property
    def views(self) -> ForwardingViews:
        """What there is, also beside this router."""
        return ForwardingViews(self._engine)

    @property
    def events_fd(self) -> int:
        """Readable when there are events."""
        return self._engine.events_fd()

    def adopt(
        self,
        fd: int,
        handover: Handover,
        *,
        greeting: bytes = b"",
        received: bytes = b"",
        websocket: WebsocketLayer | None = None,
        framing: WebsocketSession | None = None,
        tls: TlsSession | None = None,
        s2: S2Session | None = None,
    ) -> None:
        """Gives a connected socket away. `greeting` is sent first; `received` was read from the socket already.

        The engine takes the sessions out of `framing` (or makes one of `websocket`), `tls` and `s2`, with what waits in
        them; the objects are of no use afterwards.
        """
        agreed = None if websocket is None else websocket.agreed
        self._engine.adopt(fd, handover.as_mapping(), greeting, received, agreed, framing, tls, s2)

    def name_account(self, number: int, name: str, *, system: bool, slot: int | None) -> None:
        """Tells by which name other servers know an account, and whether they hear what we ourselves want in it.

        `slot` is its place in the pool of connections to each of them, None when it has one of its own.
        """
        self._engine.name_account(number, name.translate(_ESCAPES).encode(), system, slot)

    def unsubscribe(self, tag: int) -> None:
        """Ends the subscription with this tag, if there is one."""
        self._engine.unsubscribe(tag)

    def skip_cids(self, count: int) -> None:
        """Skips client ids, so that the routers of one node use disjoint ranges."""
        self._engine.skip_cids(count)

    def name_gateway(self, *, info: bytes, reply_start: bytes) -> None:
        """What this server says to other clusters: the start of an INFO with a command, and of reply subjects."""
        self._engine.name_gateway(info, reply_start)

    def switch_account(self, cid: int, account: bytes, *, complete: bool) -> None:
        """A server of another cluster starts to tell all that it wants of an account, or has told it."""
        self._engine.switch_account(cid, account, complete)

    def tell_peer(self, cid: int, line: bytes) -> None:
        """Sends a protocol line to another server."""
        self._engine.tell_peer(cid, line)

    def forget_interest(self, cid: int, account: str) -> None:
        """Forgets what another server told over this connection that it wants in an account."""
        self._engine.forget_interest(cid, account.encode())

    def set_watch(self, cid: int, *, ping_interval_ns: int, watch: Watch) -> None:
        """Changes how a connection is watched."""
        self._engine.set_watch(cid, ping_interval_ns, watch.as_members())

    def agree_anew(self, cid: int, permit: Permit | None) -> None:
        """Changes what may go to and from another server: both sides want what they now may, and nothing else."""
        self._engine.agree_anew(cid, permit)

    def tell_again(self, cid: int) -> None:
        """Tells another server again what is wanted of it, some of which it may have ignored."""
        self._engine.tell_again(cid)

    def set_compression(self, cids: Sequence[int], mode: str, thresholds_ns: Sequence[int]) -> None:
        """Changes how connections are compressed that are: `mode` is one of S2."""
        self._engine.set_compression(cids, mode, thresholds_ns)

    def proceed(self, cid: int) -> None:
        """Goes on with the connection of another server, whose INFO (a `peer` event) was read."""
        self._engine.proceed(cid)

    def open_door(self, fd: int, door: Door) -> None:
        """Has the engine accept connections from a listening socket, which it owns from now on."""
        self._engine.open_door(fd, door.number, door.welcome.as_mapping(), door.info, door.nonce)

    def change_door(self, door: Door) -> None:
        """Changes how the door with this number treats newcomers."""
        self._engine.change_door(door.number, door.welcome.as_mapping(), door.info, door.nonce)

    def close_doors(self) -> None:
        """Accepts nobody any more through any door; their sockets are closed."""
        self._engine.close_doors()

    def stop(self) -> None:
        """Ends the forwarding thread; every socket is closed."""
        self._engine.stop()
