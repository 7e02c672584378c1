"""Reads a stream in order and without gaps, through a temporary consumer that is replaced after any doubt."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct

from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.client.notes import Notes
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.client.user_client import DeniedError, UserClient
from natsfleet.shared.net.jetstream import encode_body
from natsfleet.shared.operations.api import Lookups
from natsfleet.shared.operations.consumers import Delivery, Pull, pull
from natsfleet.shared.operations.errors import ConflictError, UnavailableError
from natsfleet.shared.operations.names import check_name
from natsfleet.shared.wire.copy_requests import IDENTITY_HEADER, parse_identity
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import SequencePair
from natsfleet.shared.wire.lines import encode_headers
from natsfleet.shared.wire.times import parse_rfc3339_ns, rfc3339

Start: TypeAlias = Literal["all", "new", "last_per_subject"]

BATCH_MESSAGES: Final = 256
BATCH_BYTES: Final = 1 << 20
LISTED_MAX: Final = 100_000
LISTED_BYTES_MAX: Final = 32 << 20
IDENTITY_PATTERN: Final = "[0-9A-Za-z]{0,64}"
_ASK_FOR_IDENTITY: Final = encode_headers({IDENTITY_HEADER: "unknown"})
_INACTIVE_NS: Final = 30 * 10**9
_REPLACEMENTS_MAX: Final = 3
"""How many consumers in a row may fail before their first complete pull."""
_STALL_S_MAX: Final = 5.0
"""How long a list waits for its next message."""
_BEGAN_ANEW: Final = "it may have been created again or have lost its messages, so start anew"

_MAY_NOT_ASK: Final = Notes[bool](lifetime_s=600, count_max=256)
"""By stream. Keeps a user who may not read its info from causing a permissions violation with every return."""


class Position(Struct, frozen=True, kw_only=True):
    """A place in a stream's history. With only a `seq`, it is that place in whichever history the stream has."""

    seq: int
    identity: str = ""
    """That of the stream, if its server names one."""
    time_ns: int = 0
    """No message up to `seq` is later than this."""
    is_message: bool = False
    """The message at `seq` has exactly that time."""


class Selection(Struct, frozen=True, kw_only=True):
    """`after` replaces `start` if it is set. An empty `subject` selects all messages."""

    stream: str
    subject: str = ""
    start: Start = "all"
    after: Position | None = None
    headers_only: bool = False


class Read(NamedTuple):
    message: StoredMessage
    position: Position


class _Created(Struct, frozen=True):
    created: str
    delivered: SequencePair
    num_pending: int = 0


class _Consumer(NamedTuple):
    """A new consumer. It starts after `after_seq`, and the stream had no message later than `time_ns` by then."""

    name: str
    identity: str
    after_seq: int
    time_ns: int
    num_pending: int


class Reader:
    """`position` is the place after which the reader goes on, once that is known.

    Its methods raise ConflictError if the stream's history does not include that place.
    """

    def __init__(self, client: UserClient, selection: Selection) -> None:
        self._client = client
        self._selection = selection
        self._consumer = ""
        self._consumer_seq = 0
        self._failures = 0
        self._identity = selection.after.identity if selection.after else ""
        self._unchecked: Position | None = None
        """The consumer starts with the message at this position, if the stream still has it."""
        self.position = selection.after
        self.has_caught_up = False
        """It has reached the end of the stream at least once."""

    async def create_consumer(self) -> None:
        position = self.position
        start: dict[str, object] = {"deliver_policy": self._selection.start}
        if position is not None:
            # The last message is delivered again, and shows whether the history is still the same.
            first_seq = position.seq if position.is_message else position.seq + 1
            start = {"deliver_policy": "by_start_sequence", "opt_start_seq": first_seq}
        consumer = await self._create(start)
        self._consumer = consumer.name
        self._consumer_seq = 0
        self._unchecked = None
        self._check_identity(consumer.identity)
        if position is None:
            if self._selection.start == "new":
                self.position = Position(seq=consumer.after_seq, identity=self._identity, time_ns=consumer.time_ns)
        elif not position.time_ns:
            if position.seq and not consumer.num_pending:
                await self._check_end(position.seq)
            self.position = Position(seq=position.seq, identity=self._identity, time_ns=consumer.time_ns)
        elif position.is_message and consumer.num_pending:
            self._unchecked = position
        elif position.seq:
            await self._check_times(position)
        if not consumer.num_pending:
            self.has_caught_up = True

    async def _create(self, start: dict[str, object]) -> _Consumer:
        name = f"natsfleet-http-{secrets.token_hex(8)}"
        config = start | {
            "name": name,
            "ack_policy": "none",
            "filter_subject": self._selection.subject,
            "headers_only": self._selection.headers_only,
            "inactive_threshold": _INACTIVE_NS,
            "mem_storage": True,
            "num_replicas": 1,
        }
        try:
            return await self._request_consumer(name, config)
        except ApiError as error:
            if error.err_code == ErrorCode.WORKQUEUE_PULL_NEEDS_ACKS:
                stream = self._selection.stream
                raise ConflictError(f"{stream} is a work queue; fetch from one of its consumers") from None
            if error.err_code != ErrorCode.INACTIVE_THRESHOLD_OVER_LIMIT:
                raise
        inheriting = config | {"inactive_threshold": 0}  # The consumer then gets the stream's limit.
        return await self._request_consumer(name, inheriting)

    async def _request_consumer(self, name: str, config: dict[str, object]) -> _Consumer:
        stream = check_name(self._selection.stream)
        api = Lookups(self._client)
        subject = f"{api.prefix}CONSUMER.CREATE.{stream}.{name}"
        if self._selection.subject:
            subject += f".{self._selection.subject}"
        body = encode_body({"stream_name": stream, "config": config})
        sent_ns = time.monotonic_ns()
        response = await api.send(_Created, subject, body, headers=_ASK_FOR_IDENTITY)
        # The server reads its clock before the consumer finds the end of the stream.
        latest_ns = parse_rfc3339_ns(response.body.created) + time.monotonic_ns() - sent_ns
        identity = parse_identity(response.headers) or ""
        return _Consumer(
            name=name,
            identity=identity if re.fullmatch(IDENTITY_PATTERN, identity) else "",
            after_seq=response.body.delivered.stream_seq,
            time_ns=latest_ns,
            num_pending=response.body.num_pending,
        )

    def _check_identity(self, identity: str) -> None:
        if identity and self._identity not in ("", identity):
            raise ConflictError(f"{self._selection.stream} has been created again or restored, so start anew")
        self._identity = identity or self._identity

    async def _check_times(self, position: Position) -> None:
        """Check a position that has no message to compare. The messages after its time must all be beyond it."""
        later = await self._create({"deliver_policy": "by_start_time", "opt_start_time": rfc3339(position.time_ns + 1)})
        self._delete(later.name)
        if later.after_seq < position.seq:
            raise ConflictError(f"{self._selection.stream} has lost its messages up to {position.seq}, so start anew")

    async def _check_message(self, position: Position, deliveries: Sequence[Delivery]) -> None:
        if not deliveries or deliveries[0].ack.stream_seq != position.seq:
            await self._check_times(position)
        elif deliveries[0].ack.time_ns != position.time_ns:
            raise ConflictError(f"{self._selection.stream} has another message {position.seq} now; {_BEGAN_ANEW}")

    async def _check_end(self, position: int) -> None:
        """Raise ConflictError if the stream ends before `position`, because its next messages would be skipped."""
        stream = self._selection.stream
        if _MAY_NOT_ASK.get(self._client, stream):
            return
        try:
            info = await Lookups(self._client).stream(stream)
        except DeniedError:
            _MAY_NOT_ASK.set(self._client, stream, True)
            return
        if info.state.last_seq < position:
            raise ConflictError(f"{stream} ends at {info.state.last_seq}, before {position}; {_BEGAN_ANEW}")

    async def _count_remaining(self) -> int:
        """Count the selected messages that have not been read. A pull also ends empty if the next one is unreadable.

        A new consumer does the counting, because a reader needs no permission for the info of its own.
        """
        start: dict[str, object] = {"deliver_policy": self._selection.start}
        if self.position is not None:
            start = {"deliver_policy": "by_start_sequence", "opt_start_seq": self.position.seq + 1}
        counter = await self._create(start)
        self._delete(counter.name)
        return counter.num_pending

    def delete_consumer(self) -> None:
        if self._consumer:
            self._delete(self._consumer)
        self._consumer = ""

    def _delete(self, consumer: str) -> None:
        """The server deletes it after a while if this fails."""
        self._client.send_and_forget(f"$JS.API.CONSUMER.DELETE.{self._selection.stream}.{consumer}")

    async def read(self, *, wait_s: float, count_max: int = BATCH_MESSAGES) -> list[Read]:
        """Return the next messages. There may be none, also before the wait is over."""
        if self._failures > _REPLACEMENTS_MAX:
            raise UnavailableError(f"{self._selection.stream} does not deliver its messages")
        if not self._consumer:
            await self.create_consumer()
        wanted = Pull(
            stream=self._selection.stream,
            consumer=self._consumer,
            batch=min(count_max, BATCH_MESSAGES),
            bytes_max=BATCH_BYTES,
            wait_s=wait_s,
        )
        pulled = await pull(self._client, wanted)
        if not pulled.deliveries:
            pulled.raise_refusal()
        if self._unchecked is not None:
            await self._check_message(self._unchecked, pulled.deliveries)
            self._unchecked = None
        messages = []
        is_whole = True
        for delivery in pulled.deliveries:
            if delivery.ack.consumer_seq != self._consumer_seq + 1:
                is_whole = False
                break
            self._consumer_seq += 1
            self.has_caught_up |= not delivery.ack.pending
            seq = delivery.ack.stream_seq
            if self.position is None or seq != self.position.seq:
                time_ns = delivery.ack.time_ns
                self.position = Position(seq=seq, identity=self._identity, time_ns=time_ns, is_message=True)
                messages.append(Read(delivery.message, self.position))
        if pulled.is_finished and is_whole:
            self._failures = 0
            if not self.has_caught_up and not pulled.deliveries and wait_s > 0:
                self.has_caught_up = not await self._count_remaining()
        else:
            self._failures = 0 if messages else self._failures + 1
            self.delete_consumer()
        return messages


@asynccontextmanager
async def open_reader(client: UserClient, selection: Selection) -> AsyncIterator[Reader]:
    reader = Reader(client, selection)
    try:
        await reader.create_consumer()
        yield reader
    finally:
        reader.delete_consumer()


async def read_latest(client: UserClient, selection: Selection) -> list[StoredMessage]:
    """Return the last message on each selected subject. Raise ConflictError if they are too many to hold."""
    latest: dict[str, StoredMessage] = {}
    size = 0
    async with open_reader(client, selection) as reader:
        progress_s = time.monotonic()
        while not reader.has_caught_up:
            if time.monotonic() - progress_s > _STALL_S_MAX:
                raise UnavailableError(f"{selection.stream} has messages that cannot be read now")
            for stored, _ in await reader.read(wait_s=1):
                progress_s = time.monotonic()
                latest[stored.subject] = stored
                size += len(stored.subject) + len(stored.hdrs) + len(stored.data)
            if len(latest) > LISTED_MAX or size > LISTED_BYTES_MAX:
                raise ConflictError(f"a list may have {LISTED_MAX:,} entries and {LISTED_BYTES_MAX >> 20} MiB")
    return list(latest.values())
