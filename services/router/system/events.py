"""Publish system events: connects, disconnects, account connection counts and server statistics.

Events are queued and published in order by `flush`, so one interest query covers many connections. Events without
subscribers are not encoded. Nothing is published without a system account or after SHUTDOWN. `tick` sends the
periodic events.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.connections.client_details import UNKNOWN_ACCOUNT, describe_client
from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.connections.metadata import decode_metadata
from natsfleet.router.system.client import SystemClient
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, AccountNumbers
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.views import AccountView
from natsfleet.shared.system.events import (
    LAME_DUCK_WILDCARD,
    SHUTDOWN_WILDCARD,
    STATSZ_WILDCARD,
    AccountSubjects,
    Disconnection,
    EventClient,
    account_subjects,
    connect_event,
    disconnect_event,
    event_header,
    server_subjects,
)
from natsfleet.shared.system.heartbeat import AccountHeartbeats, Heartbeat
from natsfleet.shared.system.known_servers import KnownServers, parse_sender
from natsfleet.shared.system.server_info import ServerBlock
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.json_text import encode_json

CACHE_SIZE_MAX: Final = 4096
"""The cache is cleared when it exceeds this many subjects."""
EVENT_TAGS: Final = 1 << 15
"""First subscription tag for events from other servers."""
_STATSZ_TAG: Final = EVENT_TAGS
_SHUTDOWN_TAG: Final = EVENT_TAGS + 1
_LAME_DUCK_TAG: Final = EVENT_TAGS + 2
_EVENT_TAGS_END: Final = EVENT_TAGS + 3


class InterestCache:
    """Answers interest queries for one account.

    A subscription made before the events being processed is always seen. While there are no subscribers, connects and
    disconnects need no round trip to the engine thread.
    """

    __slots__ = ("_account", "_engine", "_generation", "_no_interest")

    def __init__(self, engine: ForwardingEngine, *, account: int) -> None:
        self._engine = engine
        self._account = account
        self._generation = 0
        self._no_interest: set[bytes] = set()

    def with_interest(self, subjects: Sequence[bytes], *, refresh: bool = False) -> set[bytes]:
        """Return the subjects that have subscribers. Set `refresh` for events that did not come from the engine."""
        generation = self._engine.interest_stamp(self._account)
        if refresh or not generation or generation != self._generation or len(self._no_interest) > CACHE_SIZE_MAX:
            self._no_interest.clear()
        uncached = [subject for subject in subjects if subject not in self._no_interest]
        if not uncached:
            return set()
        report = self._engine.has_interest(self._account, uncached)
        generation, results = report.stamp, report.has_interest
        if generation != self._generation:
            self._no_interest.clear()
            self._generation = generation
        matched = {subject for subject, has_interest in zip(uncached, results, strict=True) if has_interest}
        if generation:
            self._no_interest.update(subject for subject in uncached if subject not in matched)
        return matched


class EventSource(Struct, frozen=True, kw_only=True):
    """Callbacks that supply the content of events.

    `account_stats` takes an account's name, view and leafnode count, and the `server` object.
    `new_id` generates an event ID.
    """

    server_id: str
    server_block: Callable[[], ServerBlock]
    statistics: Callable[[], bytes]
    account_stats: Callable[[str, AccountView, int, ServerBlock], Struct]
    new_id: Callable[[], str]


class _Connected(Struct, frozen=True):
    """A queued connect event. `leaf` marks an accepted leafnode. Missing client details are fetched from the engine."""

    cid: int
    account: str
    metadata: bytes = b""
    client: EventClient | None = None
    leaf: bool = False


class _Disconnected(Struct, frozen=True):
    """A queued disconnect event. `client` is set for leafnodes; other connections are described by their metadata."""

    account: str
    closed: ClosedConnection
    client: EventClient | None = None

    @property
    def is_counted(self) -> bool:
        """Whether the connection had authenticated and so counted toward its account."""
        return self.closed.account is not None and self.account != UNKNOWN_ACCOUNT

    def describe(self) -> EventClient:
        """Return the connection's details for the event."""
        if self.client is not None:
            return self.client
        return describe_client(self.closed.cid, decode_metadata(self.closed.metadata), rtt_ns=self.closed.view.rtt_ns)


class _CountChanged(Struct, frozen=True):
    """An account's connection count changed without a local connect or disconnect."""

    account: str


_QueuedEvent: TypeAlias = _Connected | _Disconnected | _CountChanged


def is_event(tag: int) -> bool:
    """Return whether `tag` belongs to a subscription for other servers' events."""
    return EVENT_TAGS <= tag < _EVENT_TAGS_END


class SystemEvents:
    """Queues and publishes system events. `now_ns` is monotonic time and `wall_ns` is wall-clock time."""

    def __init__(
        self,
        system_client: SystemClient,
        *,
        engine: ForwardingEngine,
        numbers: AccountNumbers,
        source: EventSource,
        now_ns: int,
        log: Logger,
    ) -> None:
        self._system_client = system_client
        self._boundary = Boundary(log, "a system event")
        self._engine = engine
        self._numbers = numbers
        self._source = source
        self._account: int | None = None
        self._interest: InterestCache | None = None
        self._queue: list[_QueuedEvent] = []
        self._deferred_connects: dict[int, _Connected] = {}
        self._subjects: dict[str, AccountSubjects] = {}
        self._server_subjects = server_subjects(source.server_id)
        self._heartbeat = Heartbeat(now_ns)
        self._account_heartbeat = AccountHeartbeats()
        self.known = KnownServers(source.server_id)
        self.leafnode_count: Callable[[str], int] = lambda account: 0
        self.has_gateways = False
        self.is_lame_duck = False
        self.is_primary = True
        """False in additional routers, which publish only their own clients' connects and disconnects."""
        self.node_wide: Callable[[str, AccountView], AccountView] = lambda name, view: view
        self.on_heartbeat: Callable[[str, str], None] = lambda server_id, name: None
        self.on_shutdown: Callable[[str], None] = lambda server_id: None

    def start(self, account: int) -> None:
        """Start publishing in `account` and subscribe to other servers' events."""
        self._account, self._interest = account, InterestCache(self._engine, account=account)
        if not self.is_primary:
            return
        self._system_client.subscribe(account=account, subject=STATSZ_WILDCARD, tag=_STATSZ_TAG)
        self._system_client.subscribe(account=account, subject=SHUTDOWN_WILDCARD, tag=_SHUTDOWN_TAG)
        self._system_client.subscribe(account=account, subject=LAME_DUCK_WILDCARD, tag=_LAME_DUCK_TAG)

    # Queueing.

    def client_connected(self, cid: int, account: str, metadata: bytes = b"") -> None:
        """Queue a connect event. If `metadata` is empty, it is fetched from the engine."""
        if self._account is not None:
            self._queue.append(_Connected(cid, account, metadata))

    def account_changed(self, account: str) -> None:
        """Queue a connection count update that was not caused by a connect or disconnect in this router."""
        if self._account is not None:
            self._queue.append(_CountChanged(account))

    def client_disconnected(self, closed: ClosedConnection) -> None:
        """Queue a disconnect event. Unauthenticated clients are attributed to the global account."""
        if self._account is None:
            return
        if closed.account is not None:
            account = self._numbers.name(closed.account)
        else:
            account = decode_metadata(closed.metadata).account or GLOBAL_ACCOUNT
        self._queue.append(_Disconnected(account, closed))

    def leafnode_connected(self, client: EventClient, *, solicited: bool) -> None:
        """Queue a connect event for an accepted or solicited leafnode connection."""
        if self._account is not None:
            self._queue.append(_Connected(client.cid, client.account, client=client, leaf=not solicited))

    def leafnode_disconnected(self, client: EventClient, closed: ClosedConnection) -> None:
        """Queue a disconnect event for a leafnode connection."""
        if self._account is not None:
            self._queue.append(_Disconnected(client.account, closed, client))

    # Publishing.

    def flush(self, *, now_ns: int, wall_ns: int, from_engine: bool = True) -> None:
        """Publish the queued events. Set `from_engine` only if all of them originated in the engine."""
        if not self._queue or self._interest is None:
            return
        batch, self._queue = self._queue, []
        subscribed = self._batch_interest(self._interest, batch, refresh=not from_engine)
        counts = self._counts(batch, subscribed)
        for item in batch:
            with self._boundary:
                match item:
                    case _Connected():
                        self._publish_conns(item.account, counts, subscribed, now_ns=now_ns)
                        self._handle_connect(item, subscribed, batch, wall_ns=wall_ns)
                    case _CountChanged():
                        self._publish_conns(item.account, counts, subscribed, now_ns=now_ns)
                    case _Disconnected():
                        if item.is_counted:
                            self._publish_conns(item.account, counts, subscribed, now_ns=now_ns)
                        self._handle_disconnect(item, subscribed)

    def tick(self, *, now_ns: int) -> int:
        """Publish the periodic events that are due and return the next deadline."""
        if self._heartbeat.beat(now_ns):
            self.publish_statsz(now_ns=now_ns)
        self.known.sweep(now_ns)
        due = self._account_heartbeat.pop_due(now_ns)
        if due:
            self._publish_periodic_conns(due, now_ns=now_ns)
        return self._account_heartbeat.next_ns(at_latest_ns=self._heartbeat.due_ns)

    def publish_statsz(self, *, now_ns: int) -> None:
        """Publish STATSZ if it has subscribers, subject to a rate limit."""
        if self._account is None or not self._with_interest([self._server_subjects.statsz]):
            return
        if self._heartbeat.allow_send(now_ns):
            with self._boundary:
                self._publish(self._server_subjects.statsz, self._source.statistics())

    def publish_advisory(self, suffix: str, *, kind: str, fields: Mapping[str, object], wall_ns: int) -> None:
        """Publish an event of type `kind` on `$SYS.SERVER.<ID>.<suffix>` at once."""
        if self._account is not None:
            source = self._source
            header = event_header(kind, event_id=source.new_id(), now_ns=wall_ns)
            body = encode_json({**header, **fields, "server": source.server_block()})
            self._publish(f"$SYS.SERVER.{source.server_id}.{suffix}".encode(), body)

    def lame_duck(self) -> None:
        """Publish LAMEDUCK and suppress the later SHUTDOWN event."""
        self._publish_status(self._server_subjects.lame_duck)
        self.is_lame_duck = True

    def shutdown(self) -> None:
        """Publish SHUTDOWN, unless in lame duck mode, and stop publishing."""
        if not self.is_lame_duck:
            self._publish_status(self._server_subjects.shutdown)
        self._account = self._interest = None

    def _publish_status(self, subject: bytes) -> None:
        if self._account is not None and self.is_primary:
            self._publish(subject, encode_json(self._source.server_block()))

    def on_message(self, event: Delivery, *, now_ns: int) -> None:
        """Handle another server's STATSZ, LAMEDUCK or SHUTDOWN event."""
        tag, subject = event.tag, event.subject
        server_id, name, cluster = parse_sender(subject, event.payload)
        if not server_id:
            return
        if tag != _STATSZ_TAG:
            self.known.on_leaving(name or server_id, now_ns)
            if tag == _SHUTDOWN_TAG:
                self.known.on_shutdown(server_id)
                self.on_shutdown(server_id)
            return
        self.on_heartbeat(server_id, name)
        if self.known.on_heartbeat(server_id, now_ns, name=name, cluster=cluster):
            self.publish_statsz(now_ns=now_ns)

    def _account_subjects(self, account: str) -> AccountSubjects:
        subjects = self._subjects.get(account)
        if subjects is None:
            subjects = self._subjects[account] = account_subjects(account)
        return subjects

    def _with_interest(self, subjects: list[bytes]) -> set[bytes]:
        """Return the subjects that have subscribers, bypassing the cache."""
        return set() if self._interest is None else self._interest.with_interest(subjects, refresh=True)

    def _batch_interest(self, interest: InterestCache, batch: Iterable[_QueuedEvent], *, refresh: bool) -> set[bytes]:
        """Return the subjects relevant to `batch` that have subscribers."""
        candidates = [self._server_subjects.auth_error]
        for name in dict.fromkeys(item.account for item in batch):
            subjects = self._account_subjects(name)
            candidates += (subjects.connect, subjects.disconnect, *subjects.conns, subjects.leafnode_connect)
        return interest.with_interest(candidates, refresh=refresh)

    def _counts(self, batch: Iterable[_QueuedEvent], subscribed: set[bytes]) -> dict[str, AccountView]:
        """Return a view of each account whose connection count needs publishing."""
        names = {item.account for item in batch if not isinstance(item, _Disconnected) or item.is_counted} - {
            GLOBAL_ACCOUNT
        }
        if not any(subject in subscribed for name in names for subject in self._account_subjects(name).conns):
            return {}
        return self._views(names)

    def _views(self, names: Iterable[str]) -> dict[str, AccountView]:
        views = self._engine.accounts([self._numbers.number(name) for name in names])
        return {(name := self._numbers.name(view.number)): self.node_wide(name, view) for view in views}

    def _publish_conns(
        self, account: str, counts: dict[str, AccountView], subscribed: set[bytes], *, now_ns: int
    ) -> None:
        if account == GLOBAL_ACCOUNT or not self.is_primary:
            return
        self._account_heartbeat.mark_sent(account, now_ns)
        view = counts.pop(account, None)
        if view is None or self._account is None:
            return
        event = self._source.account_stats(account, view, self.leafnode_count(account), self._source.server_block())
        for index, subject in enumerate(self._account_subjects(account).conns):
            # Both messages are one event, but each needs its own sequence number.
            body = encode_json(replace(event, server=self._source.server_block()) if index else event)
            if subject in subscribed:
                self._system_client.publish(account=self._account, subject=subject, body=body)

    def _publish_periodic_conns(self, names: list[str], *, now_ns: int) -> None:
        if self._account is None:
            return
        busy = {
            name: view for name, view in self._views(names).items() if view.connections or self.leafnode_count(name)
        }
        subscribed = self._with_interest([subject for name in busy for subject in self._account_subjects(name).conns])
        for name in tuple(busy):
            self._publish_conns(name, busy, subscribed, now_ns=now_ns)

    def _handle_connect(
        self, connected: _Connected, subscribed: set[bytes], batch: Iterable[_QueuedEvent], *, wall_ns: int
    ) -> None:
        subjects = self._account_subjects(connected.account)
        if subjects.connect in subscribed:
            client = connected.client or self._describe(connected, batch)
            if client is None:
                self._deferred_connects[connected.cid] = connected  # already closed; the close event has its details
            else:
                self._publish_connect(client, subjects, wall_ns=wall_ns)
        if connected.leaf and self.has_gateways and subjects.leafnode_connect in subscribed:
            body = encode_json({"server": self._source.server_block(), "acc": connected.account})
            self._publish(subjects.leafnode_connect, body)

    def _publish_connect(self, client: EventClient, subjects: AccountSubjects, *, wall_ns: int) -> None:
        source = self._source
        body = connect_event(client, event_id=source.new_id(), now_ns=wall_ns, server=source.server_block())
        self._publish(subjects.connect, encode_json(body))

    def _handle_disconnect(self, disconnected: _Disconnected, subscribed: set[bytes]) -> None:
        closed = disconnected.closed
        connected = self._deferred_connects.pop(closed.cid, None)
        if connected is not None:
            self._publish_connect(
                disconnected.describe(), self._account_subjects(connected.account), wall_ns=closed.stopped_ns
            )
        targets = []
        if closed.reason == int(CloseReason.AUTHENTICATION_FAILURE):
            targets.append(self._server_subjects.auth_error)
        if disconnected.account != UNKNOWN_ACCOUNT:
            targets.append(self._account_subjects(disconnected.account).disconnect)
        for subject in targets:
            if subject in subscribed:
                event_id, server = self._source.new_id(), self._source.server_block()
                self._publish(
                    subject,
                    encode_json(disconnect_event(_disconnect_details(disconnected), event_id=event_id, server=server)),
                )

    def _publish(self, subject: bytes, body: bytes) -> None:
        if self._account is not None:
            self._system_client.publish(account=self._account, subject=subject, body=body)

    def _describe(self, connected: _Connected, batch: Iterable[_QueuedEvent]) -> EventClient | None:
        """Describe a client, or return None if it has closed and its close event has not arrived yet."""
        if connected.metadata:
            return describe_client(connected.cid, decode_metadata(connected.metadata))
        views = self._engine.connections([connected.cid])
        if views and views[0].metadata:
            return describe_client(connected.cid, decode_metadata(views[0].metadata))
        disconnects = (item for item in batch if isinstance(item, _Disconnected) and item.closed.cid == connected.cid)
        return next((disconnect.describe() for disconnect in disconnects), None)


def _disconnect_details(disconnected: _Disconnected) -> Disconnection:
    traffic = disconnected.closed.view.traffic
    return Disconnection(
        client=disconnected.describe(),
        stopped_ns=disconnected.closed.stopped_ns,
        sent=(traffic.in_msgs, traffic.in_bytes),
        received=(traffic.out_msgs, traffic.out_bytes),
        reason=disconnected.closed.reason_text,
    )
