"""Waits for what the stream thread answers and tells."""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol, assert_never

import msgspec
import trio

from services.jetstream_node.meta.machine import StreamRow
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.streams.staging import engine_config
from services.jetstream_node.subjects import Wanted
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
from services.shared.engine.streams import StreamThread, Who
from services.shared.telemetry.log import Logger

EVENTS_MAX: Final = 512


class Listener(Protocol):
    """Who hears what the stream thread tells of its own accord."""

    def take_entry(self, index: int, entry: dict[str, Any]) -> Any:
        """An entry about nodes and streams was committed; what came of it."""

    def take_state(self, index: int, state: str) -> None:
        """This node was far behind: this is what all entries up to here have made."""

    def take_role(self, group: int, role: str, leader: int, term: int) -> None:
        """A group has another leader, or this node another role in it."""

    def take_members(self, group: int, order: int) -> None:
        """A group that this node leads has moved as this order said."""

    def take_incident(self, group: int, incident: Incident) -> None:
        """Something happened to this node's replica of a group."""

    def take_note(self, group: int, note: Mapping[str, Any]) -> None:
        """Something happened in a stream."""


class _Waiter:
    """Somebody who waits for an answer."""

    __slots__ = ("_event", "_outcome")

    def __init__(self) -> None:
        self._event = trio.Event()
        self._outcome: Any = None

    def settle(self, outcome: Any) -> None:
        self._outcome = outcome
        self._event.set()

    async def result(self) -> Any:
        await self._event.wait()
        if isinstance(self._outcome, Refusal):
            raise self._outcome
        return self._outcome


class StreamKeeping:
    """The stream thread as `Keeping`. `number` is that of an account by name."""

    def __init__(
        self, thread: StreamThread, *, number: Callable[[str], int], domain: str, payload_bytes_max: int, log: Logger
    ) -> None:
        self._thread = thread
        self._number = number
        self._domain = domain
        self._payload_bytes_max = payload_bytes_max
        self._log = log
        self.origin = random.getrandbits(53)
        """No other start of a process has it."""
        self._tickets = itertools.count(1)
        self._waiting: dict[int, _Waiter] = {}
        self.failure = ""
        """Why the log cannot be written."""

    async def run(self, listener: Listener) -> None:
        """Serves the thread's events for ever."""
        while True:
            await trio.lowlevel.wait_readable(self._thread.events_fd)
            while events := self._thread.events(at_most=EVENTS_MAX):
                for event in events:
                    self._take(event, listener)
                await trio.lowlevel.checkpoint()

    def _take(self, event: StreamEvent, listener: Listener) -> None:
        match event:
            case RequestCompleted(ticket, failure=RequestFailure() as failure):
                self._settle(ticket, Refusal(failure.err_code, failure.description, code=failure.code))
            case RequestCompleted(ticket, response):
                assert response is not None, "a successful request has a response"
                self._settle(ticket, json.loads(response))
            case ArchiveChunk(ticket, following, data):
                self._settle(ticket, (following, data))
            case StreamNotification(group, text):
                listener.take_note(group, json.loads(text))
            case MetaEntryCommitted(index, data):
                entry = json.loads(data)
                by = entry.pop("by", [0, 0])
                outcome = listener.take_entry(index, entry)
                if by[0] == self.origin:
                    self._settle(by[1], outcome)
            case MetaSnapshotReceived(index, state):
                listener.take_state(index, state.decode())
            case RoleChanged(group, role, leader, term):
                listener.take_role(group, role, leader, term)
            case MembershipChanged(group, order, _):
                listener.take_members(group, order)
            case IncidentReported(group, text):
                listener.take_incident(group, msgspec.json.decode(text, type=Incident))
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

    def _settle(self, ticket: int, outcome: Any) -> None:
        waiter = self._waiting.pop(ticket, None)
        if waiter is not None:
            waiter.settle(outcome)

    async def _ask(self, send: Callable[[int], None]) -> Any:
        ticket = next(self._tickets)
        waiter = self._waiting[ticket] = _Waiter()
        send(ticket)
        return await waiter.result()

    async def propose(self, entry: Mapping[str, Any]) -> Any:
        """Has an entry about nodes and streams committed; what came of it here. Raises Refusal where another node leads."""

        def send(ticket: int) -> None:
            self._thread.propose(json.dumps({**entry, "by": [self.origin, ticket]}).encode(), ticket)

        return await self._ask(send)

    def stored(self, index: int, state: str) -> None:
        """All entries up to this one are on disk as this state."""
        self._thread.stored(index, state.encode())

    async def open(self, row: StreamRow) -> None:
        """See `Keeping`."""
        who = Who(
            name=row.config["name"], account=self._number(row.account), group=row.group, origin=self.origin,
            domain=self._domain, ack_account="", seed=random.getrandbits(63), payload_bytes_max=self._payload_bytes_max,
        )  # fmt: skip
        config = json.dumps(engine_config(row.config))
        await self._ask(
            lambda ticket: self._thread.open_stream(who, config, ticket, birth=row.birth, nodes=row.hosts)
        )  # fmt: skip

    async def remove(self, group: int) -> None:
        """See `Keeping`."""
        await self._ask(lambda ticket: self._thread.remove_stream(group, ticket))

    async def order(self, group: int, order: Mapping[str, Any]) -> dict[str, Any]:
        """See `Keeping`."""
        text = json.dumps(order)
        answer: dict[str, Any] = await self._ask(lambda ticket: self._thread.order(group, text, ticket))
        return answer

    async def view(self, group: int, question: Mapping[str, Any]) -> dict[str, Any]:
        """See `Keeping`."""
        text = json.dumps(question)
        answer: dict[str, Any] = await self._ask(lambda ticket: self._thread.view(group, text, ticket))
        return answer

    async def operate(self, operation: Operation) -> Mapping[str, Any]:
        """See `Keeping`."""
        answer: Mapping[str, Any] = await self._ask(lambda ticket: self._thread.operate(operation, ticket))
        return answer

    def instruct(self, operation: Operation) -> None:
        """See `Keeping`."""
        self._thread.operate(operation)

    async def group_view(self, group: int) -> dict[str, Any]:
        """See `Keeping`."""
        answer: dict[str, Any] = await self._ask(lambda ticket: self._thread.group_view(group, ticket))
        return answer

    async def confirm(self, group: int) -> None:
        """See `Keeping`."""
        await self._ask(lambda ticket: self._thread.confirm(group, ticket))

    def change_members(self, group: int, order: int, nodes: Sequence[int]) -> None:
        """See `Keeping`."""
        self._thread.change_members(group, order, nodes)

    def transfer(self, group: int, number: int) -> None:
        """See `Keeping`."""
        self._thread.transfer(group, number)

    async def archive(self, group: int, first: int, last: int, *, at_most: int) -> tuple[int, bytes]:
        """See `Keeping`."""
        piece: tuple[int, bytes] = await self._ask(
            lambda ticket: self._thread.archive(group, first=first, last=last, at_most=at_most, ticket=ticket)
        )
        return piece

    async def restore(self, group: int, entries: bytes) -> int:
        """See `Keeping`."""
        answer = await self._ask(lambda ticket: self._thread.restore(group, entries, ticket))
        taken: int = answer["taken"]
        return taken

    def subscribe(self, wanted: Sequence[Wanted]) -> None:
        """See `Keeping`."""
        self._thread.subscribe(wanted)

    def take_back(self, unwanted: Sequence[Wanted]) -> None:
        """See `Keeping`."""
        self._thread.take_back([(account, subject, tag) for account, subject, _, tag in unwanted])

    def unsubscribe(self, unwanted: Sequence[Wanted]) -> None:
        """See `Keeping`."""
        self._thread.unsubscribe([(account, subject, tag) for account, subject, _, tag in unwanted])

    def watch(self, account: int, subject: str, queue: str, watch: int) -> None:
        """See `Keeping`."""
        self._thread.watch_interest(account, subject, queue, watch)

    def forget_watch(self, watch: int) -> None:
        """See `Keeping`."""
        self._thread.forget_watch(watch)
