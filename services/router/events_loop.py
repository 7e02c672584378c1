"""Drains what the engine reports and hands each event to whom it concerns."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Protocol

import trio

from services.router.admission.desk import Desk
from services.router.census import Census
from services.router.closed_ring import Closed, ClosedRing
from services.router.lifecycle import log_closed, violation_text
from services.router.newcomers import arrived, note_prefix, unsettled_note_text
from services.router.own_traffic import payload_text
from services.router.system_events import SystemEvents
from services.router.tracer import Tracer
from services.shared.engine.events import (
    AutoUnsubscribed,
    ClientAdmitted,
    ClientInfoReceived,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectReceived,
    Delivery,
    Event,
    LatencySampled,
    MessageTraced,
    PeerErrorReceived,
    PeerInfoReceived,
    PermissionViolation,
    ProtocolTrace,
    SlowConsumer,
)
from services.shared.engine.forwarding import Forwarding
from services.shared.member.accounts import AccountNumbers
from services.shared.member.events import Who
from services.shared.member.role_link import is_link
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

EVENTS_MAX = 512
"""Events taken before other tasks get their turn."""

PREFIXES_MAX = 1024
"""Ended connections whose names are kept for what is still to be traced of them."""




class Servers(Protocol):
    """Who cares for connections to other servers."""

    def heard(self, cid: int, text: bytes) -> None:
        """INFO came over one of them."""

    def closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """A connection has ended; true when it was one of them."""

    def prefix(self, cid: int) -> str:
        """How the log names a connection; empty for what is none of them."""


class Leafs(Protocol):
    """Who cares for leaf node connections."""

    def connect(self, cid: int, text: bytes) -> bool:
        """CONNECT came; false when the connection is no leaf node's."""

    def heard(self, cid: int, text: bytes) -> bool:
        """INFO came; false when the connection is no leaf node's."""

    def complained(self, cid: int, text: bytes) -> None:
        """The other side sent -ERR."""

    def who(self, cid: int) -> Who | None:
        """Who is at the other end of a leaf node connection; None for what is none."""

    def closed(self, cid: int, reason: CloseReason, detail: str) -> bytes | None:
        """A connection has ended; the note about it, as JSON, when it was a leaf node's."""

    def prefix(self, cid: int) -> str:
        """How the log names a leaf node connection; empty for what is none."""


class EventSink:
    """Knows what each event of the engine means."""

    __slots__ = ("_census", "_desk", "_dropped", "_engine", "_events", "_log", "_numbers", "_prefixes", "_ring", "_tracer",
                 "leafs", "on_message", "on_served", "servers")  # fmt: skip

    def __init__(
        self, *, engine: Forwarding, desk: Desk, census: Census, numbers: AccountNumbers, tracer: Tracer,
        ring: ClosedRing, events: SystemEvents, log: Logger,
    ) -> None:  # fmt: skip
        self._events = events
        self._numbers = numbers
        self._tracer = tracer
        self._ring = ring
        self._engine = engine
        self._desk = desk
        self._census = census
        self._log = log
        self._dropped = 0
        self._prefixes: dict[int, str] = {}
        self.on_message: Callable[[Delivery], None] | None = None
        self.on_served: Callable[[LatencySampled], None] | None = None
        self.servers: list[Servers] = []
        self.leafs: Leafs | None = None

    def take(self, event: Event) -> None:
        """Acts on one event."""
        match event:
            case Delivery():
                if self.on_message is not None:
                    self.on_message(event)
            case ConnectReceived():
                if self.leafs is None or not self.leafs.connect(event.cid, event.json):
                    self._desk.connect(event.cid, event.json, event.accepted)
            case ClientAdmitted():
                account = self._numbers.name(event.account)
                self._census.join(account)
                self._events.admitted(event.cid, account)
            case ConnectionClosed():
                self._closed(event)
            case ConnectionAccepted():
                self._log.debug(f"{arrived(event.cid, event.accepted).log_prefix} - Client connection created")
            case PermissionViolation():
                violation = violation_text(event.kind, event.subject, event.queue, event.sid)
                self._log.error(f"{self._prefix(event.cid)} - {violation}")
            case LatencySampled():
                if self.on_served is not None:
                    self.on_served(event)
            case SlowConsumer():
                write = self._log.warn if is_link(event.cid) else self._log.info
                write(f"{self._prefix(event.cid)} - {event.text}")
            case AutoUnsubscribed(cid, sid, limit):
                name = sid.decode(errors="replace")
                self._log.debug(f"{self._prefix(cid)} - Auto-unsubscribe limit of {limit} reached for sid '{name}'")
            case PeerInfoReceived():
                if self.leafs is not None and self.leafs.heard(event.cid, event.json):
                    return
                for servers in self.servers:
                    if servers.prefix(event.cid):
                        servers.heard(event.cid, event.json)
            case PeerErrorReceived():
                if self.leafs is not None:
                    self.leafs.complained(event.cid, event.text)
            case ClientInfoReceived():
                self._check_info(event.cid, event.json)
            case MessageTraced():
                self._tracer.report(event, now_ns=time.time_ns())
            case ProtocolTrace():
                self._trace(event)
            case _:
                raise ValueError(f"unexpected engine event {type(event).__name__}")

    def flush(self, *, reported: bool = True) -> None:
        """Tells the system account what came of the events, or of what the engine has not `reported`."""
        self._events.flush(now_ns=time.monotonic_ns(), wall_ns=time.time_ns(), reported=reported)

    def report_drops(self) -> None:
        """Says so when events were lost because the control plane was too slow."""
        dropped = self._engine.dropped_events()
        if dropped > self._dropped:
            self._log.warn(f"{dropped - self._dropped} reports of the engine were dropped")
            self._dropped = dropped

    def _closed(self, event: ConnectionClosed) -> None:
        cid, account, reason, detail, about = event.cid, event.account, event.reason, event.detail, event.metadata
        if any(servers.closed(cid, reason, detail) for servers in self.servers):
            return
        if self.leafs is not None:
            who = self.leafs.who(cid)
            if (note := self.leafs.closed(cid, reason, detail)) is not None:
                closed = Closed(
                    cid=cid, account=account, reason=reason, stopped_ns=time.time_ns(), note=note, last=event.stats,
                    subscriptions=event.subscriptions,
                )  # fmt: skip
                self._ring.add(closed)
                if who is not None:
                    self._events.leaf_ended(who, closed)
                return
        newcomer = self._desk.forget(cid)
        if newcomer is None and event.accepted:
            newcomer = arrived(cid, event.accepted)
        prefix = newcomer.log_prefix if newcomer is not None else ""
        if about:
            note = json.loads(about)
            self._census.part(note["account"])
            prefix = note_prefix(cid, note)
        if prefix and self._log.traces:
            self._remember(cid, prefix)
        log_closed(self._log, cid=cid, about=about, newcomer=newcomer, reason=reason, detail=detail)
        text = about or (unsettled_note_text(newcomer) if newcomer is not None else b"")
        if text:
            closed = Closed(
                cid=cid, account=account if about else None, reason=reason, stopped_ns=time.time_ns(), note=text,
                last=event.stats, subscriptions=event.subscriptions,
            )  # fmt: skip
            self._ring.add(closed)
            self._events.ended(closed)

    def _check_info(self, cid: int, text: bytes) -> None:
        """A client's INFO is ignored, unless it is not JSON (reference: wire protocol 1.2)."""
        try:
            json.loads(text)
        except ValueError:
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)

    def _trace(self, event: ProtocolTrace) -> None:
        prefix = self._prefix(event.cid)
        self._log.trace(f"{prefix} - {event.arrow} [{event.line.decode(errors='replace')}]")
        if event.payload:
            self._log.trace(f"{prefix} - {event.arrow} {payload_text(event.payload)}")

    def _prefix(self, cid: int) -> str:
        """How the log names a connection. What it did last may be reported after its end."""
        if prefix := next(filter(None, (servers.prefix(cid) for servers in self.servers)), ""):
            return prefix
        if self.leafs is not None and (prefix := self.leafs.prefix(cid)):
            return prefix
        views = self._engine.views.connections([cid])
        if not views:
            return self._prefixes.get(cid, f"cid:{cid}")
        about, came_in = views[0].about, views[0].arrival
        if about:
            return note_prefix(cid, json.loads(about))
        return arrived(cid, came_in).log_prefix if came_in else f"cid:{cid}"

    def _remember(self, cid: int, prefix: str) -> None:
        if len(self._prefixes) >= PREFIXES_MAX:
            del self._prefixes[next(iter(self._prefixes))]
        self._prefixes[cid] = prefix


def take_waiting(engine: Forwarding, sink: EventSink) -> bool:
    """Acts on what the engine has reported, up to EVENTS_MAX events; whether there were any."""
    events = engine.events(at_most=EVENTS_MAX)
    for event in events:
        sink.take(event)
    sink.flush()
    return bool(events)


async def events_loop(engine: Forwarding, sink: EventSink) -> None:
    """Serves the engine's events for ever."""
    while True:
        await trio.lowlevel.wait_readable(engine.events_fd)
        while take_waiting(engine, sink):
            await trio.lowlevel.checkpoint()
        sink.report_drops()
