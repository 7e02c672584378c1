"""Drain the engine's event queue and dispatch each event to its handler."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import trio

from natsfleet.router.auth.callout.subjects import is_callout_message
from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.connections.metadata import (
    client_from_accept,
    decode_metadata,
    log_prefix_from_metadata,
    pending_metadata,
)
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.client import format_payload
from natsfleet.router.system.service import SystemService
from natsfleet.shared.engine.events import (
    AutoUnsubscribed,
    ClientAdmitted,
    ClientInfoReceived,
    ConnectionAccepted,
    ConnectionClosed,
    ConnectReceived,
    Delivery,
    Direction,
    Event,
    LatencySampled,
    MessageTraced,
    MqttStep,
    PeerErrorReceived,
    PeerInfoReceived,
    PermissionViolation,
    ProtocolTrace,
    RemoteRequestAnswered,
    SlowConsumer,
    TraceReported,
    UnknownAccountUsed,
)
from natsfleet.shared.role_link.info import is_link
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.service import LeafnodeService

_SLOW = (CloseReason.SLOW_CONSUMER_PENDING_BYTES, CloseReason.SLOW_CONSUMER_WRITE_DEADLINE)
_QUIET = (CloseReason.CLIENT_CLOSED, CloseReason.READ_ERROR, CloseReason.WRITE_ERROR)
EVENTS_MAX = 512
"""Maximum number of events handled before yielding to other tasks."""

PREFIXES_MAX = 1024
"""Number of closed connections whose log prefix is cached for late trace events."""

_ARROWS: Final[Mapping[Direction, str]] = {"in": "<<-", "out": "->>", "internal": "<->"}

_AwaitedEvent: TypeAlias = (
    ConnectReceived | ClientAdmitted | ClientInfoReceived | PeerInfoReceived | PeerErrorReceived | MqttStep
)
"""The events that a connection cannot go on without. If another event fails, only its log line or report is lost."""


def log_closed(log: Logger, *, prefix: str, reason: CloseReason, detail: str) -> None:
    """Log the close at debug level, and any error detail at a level that depends on the reason."""
    if not detail and not log.debug_enabled:
        return
    if detail:
        if reason is CloseReason.WRITE_ERROR:
            detail = f"Error flushing: {detail}"
        if reason in _SLOW:
            log.info(f"{prefix} - {detail}")
        elif reason in _QUIET or reason is CloseReason.STALE_CONNECTION:
            log.debug(f"{prefix} - {detail}")
        else:
            log.error(f"{prefix} - {detail}")
    log.debug(f"{prefix} - Client connection closed: {reason.text}")


def format_violation(kind: str, subject: bytes, queue: bytes, sid: bytes) -> str:
    """Format a permission violation for the log."""
    quoted = quote(subject)
    match kind:
        case "publish":
            return f"Publish Violation - Subject {quoted}"
        case "reply":
            return f"Publish Violation - Reply {quoted}"
        case _:
            group = f", Queue: {quote(queue)}" if queue else ""
            return f"Subscription Violation - Subject {quoted}{group}, SID {sid.decode(errors='replace')}"


class PeerHandler(Protocol):
    """Handles engine events for routes, gateways or role links."""

    def on_info(self, cid: int, text: bytes) -> None:
        """Handle an INFO from the peer."""

    def on_closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """Handle a closed connection. Return whether it belonged to this handler."""

    def log_prefix(self, cid: int) -> str:
        """Return the connection's log prefix, or an empty string if it belongs to another handler."""


class EventDispatcher:
    """Routes engine events to the router's components.

    `on_message` receives the messages for the server's internal subscriptions. `on_mqtt` and `leafnodes` are set if
    those features are enabled.
    """

    def __init__(self, core: RouterCore, system: SystemService, *, on_message: Callable[[Delivery], None]) -> None:
        self._engine = core.engine
        self._connect_handler = core.connect_handler
        self._counts = core.counts
        self._numbers = core.numbers
        self._log = core.log
        self._system = system
        self._on_message = on_message
        self.on_mqtt: Callable[[MqttStep], None] | None = None
        self.on_unknown_account: Callable[[str], None] = lambda name: None
        self.is_traced: Callable[[int], bool] = lambda cid: True
        self._dropped = 0
        self._batch: Sequence[Event] = ()
        self._prefixes: dict[int, str] = {}
        self._peer_handlers: list[PeerHandler] = []
        self.leafnodes: LeafnodeService | None = None

    def add_peer_handler(self, handler: PeerHandler) -> None:
        self._peer_handlers.append(handler)

    def is_peer(self, cid: int) -> bool:
        """Return whether a connection is a route, gateway or role link."""
        return any(handler.log_prefix(cid) for handler in self._peer_handlers)

    async def run(self) -> None:
        """Dispatch engine events until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._engine.events_fd)
            self.dispatch_pending()
            self._report_drops()

    def dispatch_pending(self) -> bool:
        """Dispatch up to EVENTS_MAX events and return whether there were any."""
        events = self._engine.events(at_most=EVENTS_MAX)
        self._batch = events
        for event in events:
            try:
                self._dispatch(event)
            except Exception as error:
                kind = type(event.event if isinstance(event, MqttStep) else event)
                report_internal_error(self._log, f"the router's handler of {kind.__name__}", error)
                if isinstance(event, _AwaitedEvent):
                    self._engine.close(event.cid, CloseReason.INTERNAL_ERROR, errors.INTERNAL_ERROR)
        self._batch = ()
        self._system.flush(from_engine=True)
        return bool(events)

    def _dispatch(self, event: Event) -> None:
        """Handle one engine event."""
        match event:
            case Delivery():
                self._on_message(event)
            case ConnectReceived():
                if self.leafnodes is None or not self.leafnodes.on_connect(event.cid, event.json):
                    self._connect_handler.handle_connect(event.cid, event.json, event.accept_info)
            case ClientAdmitted():
                account = self._numbers.name(event.account)
                self._counts.increment(account)
                self._system.events.client_connected(event.cid, account)
            case ConnectionClosed():
                self._on_closed(event)
            case ConnectionAccepted():
                self._log.debug(
                    f"{client_from_accept(event.cid, event.accept_info).log_prefix} - Client connection created"
                )
            case PermissionViolation():
                violation = format_violation(event.kind, event.subject, event.queue, event.sid)
                total = (
                    f" (violations not logged, starting with this one: {event.unreported})" if event.unreported else ""
                )
                self._log.error(f"{self._prefix(event.cid)} - {violation}{total}")
            case LatencySampled() | RemoteRequestAnswered():
                self._system.measurements.on_service_latency(event)
            case SlowConsumer():
                write = self._log.warn if is_link(event.cid) else self._log.info
                write(f"{self._prefix(event.cid)} - {event.text}")
                if event.text.startswith("Slow Consumer Detected") and self.is_peer(event.cid):
                    self._system.monitoring.harms.add("slow_consumer", self._prefix(event.cid))
            case AutoUnsubscribed(cid, sid, limit):
                name = sid.decode(errors="replace")
                self._log.debug(f"{self._prefix(cid)} - Auto-unsubscribe limit of {limit} reached for sid '{name}'")
            case PeerInfoReceived():
                if self.leafnodes is not None and self.leafnodes.on_info(event.cid, event.json):
                    return
                for handler in self._peer_handlers:
                    if handler.log_prefix(event.cid):
                        handler.on_info(event.cid, event.json)
            case UnknownAccountUsed():
                try:
                    self.on_unknown_account(event.name.decode(errors="replace"))
                finally:
                    if event.paused_cid is not None:
                        self._engine.resume_peer(event.paused_cid)
            case PeerErrorReceived():
                if self.leafnodes is not None:
                    self.leafnodes.on_error(event.cid, event.text)
            case ClientInfoReceived():
                self._check_info(event.cid, event.json)
            case MessageTraced() | TraceReported():
                self._system.measurements.on_message_traced(event)
            case ProtocolTrace():
                self._trace(event)
            case MqttStep() if self.on_mqtt is not None:
                self.on_mqtt(event)
            case _:
                raise ValueError(f"unexpected engine event {type(event).__name__}")

    def _report_drops(self) -> None:
        """Log a warning if the engine dropped events because the control plane fell behind."""
        dropped = self._engine.dropped_events()
        if dropped > self._dropped:
            self._log.warn(
                f"{dropped - self._dropped} engine events were dropped because the control plane fell behind"
            )
            self._dropped = dropped

    def _on_closed(self, event: ConnectionClosed) -> None:
        if not is_link(event.cid):
            for prefix in filter(None, (handler.log_prefix(event.cid) for handler in self._peer_handlers)):
                self._system.monitoring.harms.on_refused(event.reason, f"{prefix}: {event.reason.text}")
        if any(handler.on_closed(event.cid, event.reason, event.detail) for handler in self._peer_handlers):
            return
        if self.leafnodes is not None:
            client_info = self.leafnodes.client_info(event.cid)
            if (metadata := self.leafnodes.on_closed(event.cid, event.reason, event.detail)) is not None:
                closed = self._record_closed(event, account=event.account, metadata=metadata)
                if client_info is not None:
                    self._system.events.leafnode_disconnected(client_info, closed)
                return
        self._on_client_closed(event)

    def _on_client_closed(self, event: ConnectionClosed) -> None:
        cid = event.cid
        client = self._connect_handler.remove(cid)
        if client is None and event.accept_info:
            client = client_from_accept(cid, event.accept_info)
        prefix, closed = "", None
        if event.metadata:
            metadata = decode_metadata(event.metadata)
            self._counts.decrement(metadata.account)
            prefix = log_prefix_from_metadata(cid, metadata)
            closed = self._record_closed(event, account=event.account, metadata=event.metadata)
        elif client is not None:
            prefix = client.log_prefix
            closed = self._record_closed(event, account=None, metadata=pending_metadata(client).encode())
        if prefix and self._log.trace_enabled:
            self._cache_prefix(cid, prefix)
        log_closed(self._log, prefix=prefix or f"cid:{cid}", reason=event.reason, detail=event.detail)
        if closed is not None:
            self._system.events.client_disconnected(closed)

    def _record_closed(self, event: ConnectionClosed, *, account: int | None, metadata: bytes) -> ClosedConnection:
        closed = ClosedConnection(
            cid=event.cid,
            account=account,
            reason=event.reason,
            stopped_ns=time.time_ns(),
            metadata=metadata,
            final_stats=event.stats,
            subscriptions=event.subscriptions,
        )
        self._system.monitoring.ring.add(closed)
        self._system.monitoring.harms.on_closed(closed)
        return closed

    def _check_info(self, cid: int, text: bytes) -> None:
        """Close the connection if a client's INFO is not valid JSON; otherwise ignore it."""
        try:
            parse_json(text)
        except InvalidJsonError:
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)

    def _trace(self, event: ProtocolTrace) -> None:
        if not self.is_traced(event.cid):
            return
        prefix, arrow = self._prefix(event.cid), _ARROWS[event.direction]
        self._log.trace(f"{prefix} - {arrow} [{event.line.decode(errors='replace')}]")
        if event.body and not is_callout_message(event.line):
            self._log.trace(f"{prefix} - {arrow} {format_payload(event.body)}")

    def _prefix(self, cid: int) -> str:
        """Return a connection's log prefix. Events may still arrive after the connection has closed."""
        if prefix := next(filter(None, (handler.log_prefix(cid) for handler in self._peer_handlers)), ""):
            return prefix
        if self.leafnodes is not None and (prefix := self.leafnodes.log_prefix(cid)):
            return prefix
        views = self._engine.connections([cid])
        # The engine reports a connection's last events together with its close.
        closes = (event for event in self._batch if isinstance(event, ConnectionClosed) and event.cid == cid)
        known = views[0] if views else next(closes, None)
        if known is None:
            return self._prefixes.get(cid, f"cid:{cid}")
        raw_metadata, accept_info = known.metadata, known.accept_info
        if raw_metadata:
            return log_prefix_from_metadata(cid, decode_metadata(raw_metadata))
        return client_from_accept(cid, accept_info).log_prefix if accept_info else f"cid:{cid}"

    def _cache_prefix(self, cid: int, prefix: str) -> None:
        if len(self._prefixes) >= PREFIXES_MAX:
            del self._prefixes[next(iter(self._prefixes))]
        self._prefixes[cid] = prefix
