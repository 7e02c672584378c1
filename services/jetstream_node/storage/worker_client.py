"""Async client of the stream worker: matches responses to requests and dispatches its events."""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeVar, assert_never

import msgspec
import trio

from services.jetstream_node.meta.entries import MetaEntry, decode_entry
from services.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from services.jetstream_node.schema.decoding import from_json
from services.jetstream_node.schema.encoding import to_json
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.commands import Command
from services.jetstream_node.storage.queries import Query, RaftStatus
from services.jetstream_node.streams.advisories import Notification
from services.jetstream_node.streams.dead_letter_subjects import DeadLetterSubjects
from services.jetstream_node.streams.staging import engine_config
from services.jetstream_node.streams.subjects import Subscription, short_hash
from services.shared.engine.operations import Incident, Operation
from services.shared.engine.stream_events import (
    ArchiveChunk,
    IncidentReported,
    MembershipChanged,
    MetaEntryCommitted,
    MetaSnapshotReceived,
    RequestCompleted,
    RequestFailure,
    RoleChanged,
    StorageWarning,
    StreamEvent,
    StreamNotification,
    WalStatusChanged,
)
from services.shared.engine.streams import StreamIdentity, StreamWorker
from services.shared.telemetry.boundary import Boundary
from services.shared.telemetry.log import Logger

EVENTS_MAX: Final = 512
_OBJECT: Final = msgspec.json.Decoder(dict[str, Any])

T = TypeVar("T")


class WorkerListener(Protocol):
    """Receives unsolicited events from the stream worker."""

    def on_meta_entry(self, index: int, entry: MetaEntry) -> AssignmentChange | None:
        """Apply a committed meta entry and return the result for its proposer."""

    def on_meta_snapshot(self, index: int, state: str) -> None:
        """Install a snapshot of the meta state at `index`, sent because this node fell behind."""

    def on_role_change(self, group: int, role: str, leader: int, term: int) -> None:
        """Handle a change of a group's leader or of this node's Raft role."""

    def on_membership_change(self, group: int, change_index: int) -> None:
        """Handle a completed membership change in a group that this node leads."""

    def on_incident(self, group: int, incident: Incident) -> None:
        """Handle an incident on a local replica."""


class _Waiter:
    """A future for one response."""

    __slots__ = ("_event", "_outcome")

    def __init__(self) -> None:
        self._event = trio.Event()
        self._outcome: Any = None

    def resolve(self, outcome: Any) -> None:
        self._outcome = outcome
        self._event.set()

    async def result(self) -> Any:
        await self._event.wait()
        if isinstance(self._outcome, ApiError):
            raise self._outcome
        return self._outcome


def _encode(value: object) -> str:
    try:
        return msgspec.json.encode(value).decode()
    except UnicodeEncodeError:  # a lone surrogate, which only an escape can represent
        return json.dumps(value)


class WorkerClient:
    """Implements `StreamStore` on top of the stream worker. `defer` submits the commands of one turn together."""

    def __init__(
        self,
        worker: StreamWorker,
        *,
        account_id_of: Callable[[str], int],
        domain: str,
        payload_bytes_max: int,
        dead_letters: DeadLetterSubjects,
        log: Logger,
        defer: Callable[[Callable[[], None]], None],
        qualified_acks: bool = False,
    ) -> None:
        self._qualified_acks = qualified_acks
        self._worker = worker
        self._defer = defer
        self._account_id_of = account_id_of
        self._domain = domain
        self._payload_bytes_max = payload_bytes_max
        self._dead_letters = dead_letters
        self._log = log
        self.incarnation = random.getrandbits(53)
        """Random ID of this run of the process."""
        self._request_ids = itertools.count(1)
        self._pending: dict[int, _Waiter] = {}
        self.failure = ""
        """The current WAL write error, or an empty string."""

    async def run(self, listener: WorkerListener, notify: Callable[[int, Notification], None]) -> None:
        """Dispatch worker events until cancelled. `notify` receives each notification with its group."""
        while True:
            await trio.lowlevel.wait_readable(self._worker.events_fd)
            while events := self._worker.events(at_most=EVENTS_MAX):
                for event in events:
                    self._handle_event(event, listener, notify)
                await trio.lowlevel.checkpoint()

    def _handle_event(
        self, event: StreamEvent, listener: WorkerListener, notify: Callable[[int, Notification], None]
    ) -> None:
        match event:
            case RequestCompleted(request_id, failure=RequestFailure() as failure):
                self._resolve(request_id, ApiError(failure.err_code, failure.description, code=failure.code))
            case RequestCompleted(request_id, response):
                assert response is not None, "a successful request has a response"
                self._resolve(request_id, response)
            case ArchiveChunk(request_id, next_seq, data):
                self._resolve(request_id, (next_seq, data))
            case StreamNotification(group, text):
                with Boundary(self._log, "a stream notification"):
                    notify(group, msgspec.json.decode(text, type=Notification))
            case MetaEntryCommitted(index, data):
                entry = json.loads(data)
                proposer = entry.pop("by", [0, 0])
                outcome = listener.on_meta_entry(index, decode_entry(entry))
                if proposer[0] == self.incarnation:
                    self._resolve(proposer[1], outcome)
            case MetaSnapshotReceived(index, state):
                listener.on_meta_snapshot(index, state.decode())
            case RoleChanged(group, role, leader, term):
                listener.on_role_change(group, role, leader, term)
            case MembershipChanged(group, change_index, _):
                listener.on_membership_change(group, change_index)
            case IncidentReported(group, text):
                listener.on_incident(group, msgspec.json.decode(text, type=Incident))
            case StorageWarning(text):
                self._log.warn(f"JetStream: {text}")
            case WalStatusChanged(text):
                if not text:
                    self._log.info("JetStream: messages can be stored again")
                elif text != self.failure:
                    self._log.error(f"JetStream: messages cannot be stored: {text}")
                self.failure = text
            case _:
                assert_never(event)

    def _resolve(self, request_id: int, outcome: Any) -> None:
        waiter = self._pending.pop(request_id, None)
        if waiter is not None:
            waiter.resolve(outcome)

    async def _request(self, send: Callable[[int], None]) -> Any:
        request_id = next(self._request_ids)
        waiter = self._pending[request_id] = _Waiter()
        send(request_id)
        return await waiter.result()

    async def propose(self, entry: MetaEntry) -> Any:
        """Propose a meta entry and return the result of applying it.

        Raise ApiError if this node is not the meta leader.
        """

        def send(request_id: int) -> None:
            data = _encode({**to_json(entry), "by": [self.incarnation, request_id]}).encode()
            self._defer(partial(self._worker.propose, data, request_id))

        return await self._request(send)

    def report_checkpoint(self, index: int, state: str) -> None:
        """Notify the worker that `state` is on disk and covers all meta entries up to `index`."""
        self._worker.meta_stored(index, state.encode())

    async def open(self, assignment: StreamAssignment) -> None:
        identity = StreamIdentity(
            name=assignment.config.name,
            account=self._account_id_of(assignment.account),
            group=assignment.group,
            origin=self.incarnation,
            domain=self._domain,
            system_account=self._dead_letters.system,
            dead_letter_prefix=self._dead_letters.prefix(assignment.account),
            ack_account=short_hash(assignment.account) if self._qualified_acks else "",
            seed=random.getrandbits(63),
            payload_bytes_max=self._payload_bytes_max,
        )
        config = _encode(to_json(engine_config(assignment.config)))
        await self._request(
            lambda request_id: self._worker.open_stream(
                identity, config, request_id, initial_voters=assignment.initial_voters, nodes=assignment.hosts
            )
        )

    async def remove(self, group: int) -> None:
        await self._request(lambda request_id: self._worker.remove_stream(group, request_id))

    async def execute(self, group: int, command: Command[T]) -> T:
        text = _encode(to_json(command))
        response = await self._request(
            lambda request_id: self._defer(partial(self._worker.command, group, text, request_id))
        )
        return from_json(msgspec.json.decode(response), command.result_type())

    async def query(self, group: int, query: Query[T]) -> T:
        text = _encode(to_json(query))
        response = await self._request(lambda request_id: self._worker.query(group, text, request_id))
        return from_json(msgspec.json.decode(response), query.result_type())

    async def operate(self, operation: Operation) -> Mapping[str, Any]:
        return await self.summarize(operation, _OBJECT)

    async def summarize(self, operation: Operation, decoder: msgspec.json.Decoder[T]) -> T:
        return decoder.decode(await self._request(lambda request_id: self._worker.operate(operation, request_id)))

    def led_totals(self, account: int) -> str:
        return self._worker.led_totals(account)

    def stalled_s(self) -> float:
        """Return for how long a slow or hung disk has been delaying the worker."""
        return self._worker.stalled_s()

    def operate_nowait(self, operation: Operation) -> None:
        self._worker.operate(operation)

    async def raft_status(self, group: int) -> RaftStatus:
        response = await self._request(lambda request_id: self._worker.group_status(group, request_id))
        return msgspec.json.decode(response, type=RaftStatus)

    async def confirm_leadership(self, group: int) -> None:
        await self._request(lambda request_id: self._worker.confirm_leadership(group, request_id))

    def change_members(self, group: int, change_index: int, nodes: Sequence[int]) -> None:
        self._worker.change_members(group, change_index, nodes)

    def transfer(self, group: int, transferee: int) -> None:
        self._worker.transfer_leadership(group, transferee)

    async def archive(self, group: int, first: int, last: int, *, max_bytes: int) -> tuple[int, bytes]:
        chunk: tuple[int, bytes] = await self._request(
            lambda request_id: self._worker.archive(
                group, first=first, last=last, at_most=max_bytes, request_id=request_id
            )
        )
        return chunk

    async def restore(self, group: int, entries: bytes) -> int:
        response = await self._request(lambda request_id: self._worker.restore(group, entries, request_id))
        consumed: int = _OBJECT.decode(response)["taken"]
        return consumed

    def subscribe(self, subscriptions: Sequence[Subscription]) -> None:
        self._worker.subscribe(subscriptions)

    def withdraw_interest(self, subscriptions: Sequence[Subscription]) -> None:
        self._worker.drain([(account, subject, tag) for account, subject, _, tag in subscriptions])

    def unsubscribe(self, subscriptions: Sequence[Subscription]) -> None:
        self._worker.unsubscribe([(account, subject, tag) for account, subject, _, tag in subscriptions])

    def watch(self, account: int, subject: str, queue: str, watch: int) -> None:
        self._worker.watch_interest(account, subject, queue, watch)

    def unwatch(self, watch: int) -> None:
        self._worker.unwatch_interest(watch)
