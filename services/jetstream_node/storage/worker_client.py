"""Async client of the stream worker: matches responses to requests and dispatches its events."""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from typing import Final, NamedTuple, TypeAlias, TypeVar, cast

import trio

from natsfleet.jetstream_node.meta.entries import MetaEntry, decode_entry
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, Seat, StreamAssignment
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_json
from natsfleet.jetstream_node.storage.proposal import Proposal
from natsfleet.jetstream_node.streams.staging import encode_engine_config
from natsfleet.jetstream_node.streams.subjects import DeadLetterSubjects
from natsfleet.shared.engine import operations
from natsfleet.shared.engine.commands import Command
from natsfleet.shared.engine.messages import Subscription
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import (
    MetaStored,
    Operation,
    ProposeMeta,
    StreamSetup,
    TierUsage,
)
from natsfleet.shared.engine.queries import Query
from natsfleet.shared.engine.stream_events import (
    IncidentReported,
    MembershipChanged,
    MetaEntryCommitted,
    MetaSnapshotReceived,
    Notification,
    RequestCompleted,
    RequestFailed,
    RoleChanged,
    StorageWarning,
    StreamEvent,
    StreamNotified,
    TransferChanged,
    TransferSettled,
    WalStatusChanged,
)
from natsfleet.shared.net.replies import PendingRequests
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.go_json.encoding import to_json

EVENTS_MAX: Final = 512
IDLE_POLL_S: Final = 5.0
BEFORE_PROPOSAL: Final[ContextVar[Callable[[int], None]]] = ContextVar("before proposal", default=lambda group: None)
"""Gets the group of each entry that the current task is about to propose, and may raise ApiError."""

T = TypeVar("T")
NodeEvent: TypeAlias = (
    MetaSnapshotReceived | RoleChanged | TransferChanged | TransferSettled | MembershipChanged | IncidentReported
)
"""The events that other parts of the node react to."""
ApplyEntry: TypeAlias = Callable[[int, MetaEntry], AssignmentChange | None]
"""Applies the committed meta entry at an index, and returns the result for its proposer."""


class _PollStamp(NamedTuple):
    changes: int
    period: float


class _Polled(NamedTuple):
    operation: object
    stamp: _PollStamp
    reply: object


class WorkerClient:
    """Stream storage and replication. `defer` submits the commands of one turn together.

    Async methods return once their change is on disk, and raise ApiError on failure.
    """

    def __init__(
        self,
        worker: StreamWorker,
        *,
        account_id_of: Callable[[str], int],
        domain: str,
        payload_bytes_max: Callable[[], int],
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
        self.payload_bytes_max: Final = payload_bytes_max
        self._dead_letters = dead_letters
        self._log = log
        self.meta_bytes = 0
        """The size of all meta entries that this process has applied."""
        self.incarnation = random.getrandbits(53)
        """Random ID of this run of the process. A restore does not outlive the incarnation that started it."""
        self._request_ids = itertools.count(1)
        self._pending = PendingRequests[object]()
        self._callbacks: dict[int, Callable[[object], None]] = {}
        self._polled: dict[type, _Polled] = {}
        self.failure = ""
        """The current WAL write error, or an empty string."""

    async def run(
        self, apply: ApplyEntry, on_event: Callable[[NodeEvent], None], notify: Callable[[int, Notification], None]
    ) -> None:
        """Dispatch worker events until cancelled. `notify` receives each notification with its group."""
        while True:
            await trio.lowlevel.wait_readable(self._worker.events_fd)
            for event in self._worker.events(at_most=EVENTS_MAX):
                self._handle_event(event, apply, on_event, notify)

    def _handle_event(
        self,
        event: StreamEvent,
        apply: ApplyEntry,
        on_event: Callable[[NodeEvent], None],
        notify: Callable[[int, Notification], None],
    ) -> None:
        match event:
            case RequestCompleted(request_id, reply):
                self._complete(request_id, reply)
            case RequestFailed(request_id, error):
                self._complete(request_id, ApiError(error.err_code, error.description, code=error.code))
            case StreamNotified(group, notification):
                with Boundary(self._log, "a stream notification"):
                    notify(group, notification)
            case MetaEntryCommitted(index, data):
                self.meta_bytes += len(data)
                entry = json.loads(data)
                proposer = entry.pop("by", [0, 0])
                outcome = apply(index, decode_entry(entry))
                if proposer[0] == self.incarnation:
                    self._pending.deliver(proposer[1], outcome)
            case StorageWarning(text):
                self._log.warn(f"JetStream: {text}")
            case WalStatusChanged(text):
                if not text:
                    self._log.info("JetStream: messages can be stored again")
                elif text != self.failure:
                    self._log.error(f"JetStream: messages cannot be stored: {text}")
                self.failure = text
            case _:
                on_event(event)

    def _complete(self, request_id: int, outcome: object) -> None:
        if (callback := self._callbacks.pop(request_id, None)) is None:
            self._pending.deliver(request_id, outcome)
        else:
            with Boundary(self._log, "the outcome of a stream command"):
                callback(outcome)

    def _send(self, send: Callable[[int], None], request_id: int) -> None:
        try:
            send(request_id)
        except (ValueError, OverflowError) as error:  # The engine's types cannot hold one of the values.
            self._complete(request_id, invalid_json(str(error)))

    async def _request(self, send: Callable[[int], None], *, is_deferred: bool = False) -> object:
        request_id = next(self._request_ids)
        with self._pending.expect(request_id) as outcomes:
            if is_deferred:
                self._defer(partial(self._send, send, request_id))
            else:
                self._send(send, request_id)
            outcome = await outcomes.next()
        if isinstance(outcome, ApiError):
            raise outcome
        return outcome

    async def propose(self, entry: MetaEntry) -> AssignmentChange | None:
        """Propose a meta entry and return the result of applying it.

        Raise ApiError if this node is not the meta leader.
        """

        def send(request_id: int) -> None:
            data = json.dumps({**to_json(entry), "by": [self.incarnation, request_id]}, separators=(",", ":"))
            self._worker.operate(ProposeMeta(data.encode()), request_id)

        BEFORE_PROPOSAL.get()(operations.META)
        return cast("AssignmentChange | None", await self._request(send, is_deferred=True))

    def report_checkpoint(self, index: int, state: str) -> None:
        """Notify the worker that `state` is on disk and covers all meta entries up to `index`."""
        self._worker.operate(MetaStored(index, state.encode()))

    async def open(self, assignment: StreamAssignment) -> None:
        """Open or create the local replica of a stream."""
        setup = StreamSetup(
            name=(assignment.final_config or assignment.config).name,
            account=self._account_id_of(assignment.account),
            group=assignment.group,
            process_id=self.incarnation,
            domain=self._domain,
            system_account=self._dead_letters.system,
            dead_letter_prefix=self._dead_letters.prefix(assignment.account),
            ack_account=short_hash(assignment.account) if self._qualified_acks else "",
            hub_ack_account=short_hash(assignment.account),
            seed=random.getrandbits(63),
            payload_bytes_max=self.payload_bytes_max(),
        )
        voters = [operations.PeerId(*voter) for voter in assignment.initial_voters]
        placement = operations.Placement(
            voters, assignment.hosts, assignment.has_first_leader, _convert_seats(assignment.seats)
        )
        await self.operate(operations.OpenStream(setup, encode_engine_config(assignment.config), placement))

    def start_move(self, assignment: StreamAssignment) -> None:
        """Start the membership change of a stream that this node leads."""
        group, change_id = assignment.group, assignment.move_index
        if seats := assignment.new_seats:
            self.operate_nowait(operations.Excuse(group, change_id, _convert_seats(seats)))
        self.operate_nowait(operations.ChangeMembers(group, change_id, assignment.peers))

    async def execute(self, group: int, command: Command[T]) -> T:
        """Execute a command on a stream that this node leads."""
        BEFORE_PROPOSAL.get()(group)
        return cast("T", await self._request(partial(self._worker.command, group, command), is_deferred=True))

    async def commit(self, proposal: Proposal[T]) -> T:
        """Execute a proposal and return its result."""
        try:
            reply = await self.execute(proposal.group, proposal.command)
        except BaseException:
            proposal.on_failure()
            raise
        return proposal.on_commit(reply)

    def submit(self, proposal: Proposal[T], on_result: Callable[[T | Exception], None]) -> None:
        """Like `commit`, for a caller that has no task. `on_result` gets the result or the exception."""

        def on_outcome(outcome: object) -> None:
            result: T | Exception
            if isinstance(outcome, ApiError):
                proposal.on_failure()
                result = outcome
            else:
                try:
                    result = proposal.on_commit(outcome)
                except Exception as error:
                    result = error
            on_result(result)

        request_id = next(self._request_ids)
        self._callbacks[request_id] = on_outcome
        self._defer(partial(self._send, partial(self._worker.command, proposal.group, proposal.command), request_id))

    async def query(self, group: int, query: Query[T]) -> T:
        """Run a read-only query on a stream."""
        return cast("T", await self._request(partial(self._worker.query, group, query)))

    async def query_each(self, queries: Mapping[int, Query[T]]) -> dict[int, T]:
        """Run a query on each of several streams, by group, in one round trip.

        The result omits the groups whose query fails, such as those that have been deleted.
        """
        with ExitStack() as stack:
            waiting = {}
            for group, query in queries.items():
                request_id = next(self._request_ids)
                waiting[group] = stack.enter_context(self._pending.expect(request_id))
                self._worker.query(group, query, request_id)
            outcomes = {group: await replies.next() for group, replies in waiting.items()}
        return {group: cast("T", outcome) for group, outcome in outcomes.items() if not isinstance(outcome, ApiError)}

    async def operate(self, operation: Operation[T]) -> T:
        """Run an operation on the Raft groups, files or limits of this node."""
        return cast("T", await self._request(partial(self._worker.operate, operation)))

    async def poll(self, operation: Operation[T]) -> T:
        """Like `operate`, for a periodic read. An idle worker is asked only every `IDLE_POLL_S`."""
        stamp = _PollStamp(self._worker.changes(), trio.current_time() // IDLE_POLL_S)
        if (last := self._polled.get(type(operation))) is None or (last.operation, last.stamp) != (operation, stamp):
            last = self._polled[type(operation)] = _Polled(operation, stamp, await self.operate(operation))
        return cast("T", last.reply)

    def operate_nowait(self, operation: Operation[None]) -> None:
        """Submit an operation that cannot fail, without waiting for it."""
        self._worker.operate(operation)

    def led_totals(self, account: int) -> list[TierUsage]:
        """Return the totals of an account's streams that this node leads."""
        return self._worker.led_totals(account)

    def stalled_s(self) -> float:
        """Return for how long a slow or hung disk has been delaying the worker."""
        return self._worker.stalled_ns() / 1e9

    def busy_s(self) -> float:
        """Return for how long the worker has been in its current step, whether it computes or waits."""
        return self._worker.busy_ns() / 1e9

    def subscribe(self, subscriptions: Sequence[Subscription]) -> None:
        """Add subscriptions. Each tag identifies the group that receives the messages."""
        self._worker.subscribe(subscriptions)

    def withdraw_interest(self, subscriptions: Sequence[Subscription]) -> None:
        """Stop advertising subscriptions but still accept in-flight messages. Subscribing again reverses this."""
        self._worker.unsubscribe(subscriptions, drain=True)

    def unsubscribe(self, subscriptions: Sequence[Subscription]) -> None:
        """Remove subscriptions."""
        self._worker.unsubscribe(subscriptions)

    def set_stream_acks(self, group: int, *, sends_acks: bool) -> None:
        """Set whether a stream answers the publishes that do not fit into its queue. Call it after `subscribe`."""
        self._worker.set_stream_acks(group, sends_acks=sends_acks)

    def watch(self, account: int, subject: str, queue: str, watch: int) -> None:
        """Start watching a subject for subscribers."""
        self._worker.watch_interest(account, subject, queue, watch)

    def watch_confined(self, account: int, subject: str, queue: str, watch: int) -> None:
        """Like `watch`, but a subject that a stream stores has no subscribers."""
        self._worker.watch_confined_interest(account, subject, queue, watch)

    def unwatch(self, watch: int) -> None:
        """Cancel an interest watch."""
        self._worker.unwatch_interest(watch)


def _convert_seats(seats: Sequence[Seat]) -> list[operations.Seat]:
    return [operations.Seat(operations.PeerId(seat.node_id, seat.storage_epoch), seat.since) for seat in seats]
