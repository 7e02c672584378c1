"""Reads a stream in order and without gaps, through a temporary consumer that is replaced after any doubt."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Final, Literal, TypeAlias

from msgspec import Struct

from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.client.notes import Notes
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.client.user_client import DeniedError, UserClient
from natsfleet.shared.operations.api import Lookups
from natsfleet.shared.operations.consumers import Pull, pull
from natsfleet.shared.operations.errors import ConflictError, UnavailableError
from natsfleet.shared.operations.names import check_name
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import SequencePair

Start: TypeAlias = Literal["all", "new", "last_per_subject"]

BATCH_MESSAGES: Final = 256
BATCH_BYTES: Final = 1 << 20
LISTED_MAX: Final = 100_000
LISTED_BYTES_MAX: Final = 32 << 20
_INACTIVE_NS: Final = 30 * 10**9
_REPLACEMENTS_MAX: Final = 3
"""How many consumers in a row may fail before their first complete pull."""
_BEGAN_ANEW: Final = "it may have been created again or have lost its messages, so start anew"

_MAY_NOT_ASK: Final = Notes[bool](lifetime_s=600, count_max=256)
"""By stream. Keeps a user who may not read its info from causing a permissions violation with every return."""


class Selection(Struct, frozen=True, kw_only=True):
    """`after` is a sequence, and replaces `start` if it is set. An empty `subject` selects all messages."""

    stream: str
    subject: str = ""
    start: Start = "all"
    after: int | None = None
    headers_only: bool = False


class _Created(Struct, frozen=True):
    delivered: SequencePair
    num_pending: int = 0


class Reader:
    """`position` is the sequence after which the reader goes on, once that is known."""

    def __init__(self, client: UserClient, selection: Selection) -> None:
        self._client = client
        self._selection = selection
        self._consumer = ""
        self._consumer_seq = 0
        self._failures = 0
        self._position_time: datetime | None = None
        """When the message at `position` was stored, if this reader has returned it."""
        self.position = selection.after
        self.has_caught_up = False
        """It has reached the end of the stream at least once."""

    async def create_consumer(self) -> None:
        selection = self._selection
        name = f"natsfleet-http-{secrets.token_hex(8)}"
        config: dict[str, object] = {
            "name": name,
            "ack_policy": "none",
            "deliver_policy": selection.start,
            "filter_subject": selection.subject,
            "headers_only": selection.headers_only,
            "inactive_threshold": _INACTIVE_NS,
            "mem_storage": True,
            "num_replicas": 1,
        }
        if self.position is not None:
            # The last message is delivered again, and shows whether the stream is still the same.
            first_seq = self.position + 1 if self._position_time is None else self.position
            config |= {"deliver_policy": "by_start_sequence", "opt_start_seq": first_seq}
        created = await self._create(name, config)
        self._consumer = name
        self._consumer_seq = 0
        if self.position and not created.num_pending:
            await self._check_end(self.position)
        if self.position is None and selection.start == "new":
            self.position = created.delivered.stream_seq
        if not created.num_pending:
            self.has_caught_up = True

    async def _create(self, name: str, config: dict[str, object]) -> _Created:
        stream = check_name(self._selection.stream)
        endpoint = f"CONSUMER.CREATE.{stream}.{name}"
        if self._selection.subject:
            endpoint += f".{self._selection.subject}"
        try:
            return await Lookups(self._client).read(_Created, endpoint, {"stream_name": stream, "config": config})
        except ApiError as error:
            if error.err_code == ErrorCode.WORKQUEUE_PULL_NEEDS_ACKS:
                raise ConflictError(f"{stream} is a work queue; fetch from one of its consumers") from None
            if error.err_code != ErrorCode.INACTIVE_THRESHOLD_OVER_LIMIT:
                raise
        inheriting = config | {"inactive_threshold": 0}  # The consumer then gets the stream's limit.
        return await Lookups(self._client).read(_Created, endpoint, {"stream_name": stream, "config": inheriting})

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

    def delete_consumer(self) -> None:
        """The server deletes it after a while if this fails."""
        if self._consumer:
            self._client.send_and_forget(f"$JS.API.CONSUMER.DELETE.{self._selection.stream}.{self._consumer}")
        self._consumer = ""

    async def read(self, *, wait_s: float, count_max: int = BATCH_MESSAGES) -> list[StoredMessage]:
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
        messages = []
        is_whole = True
        for delivery in pulled.deliveries:
            if delivery.ack.consumer_seq != self._consumer_seq + 1:
                is_whole = False
                break
            self._consumer_seq += 1
            self.has_caught_up |= not delivery.ack.pending
            stored = delivery.message
            if stored.seq != self.position:
                self.position = stored.seq
                self._position_time = stored.time
                messages.append(stored)
            elif stored.time != self._position_time:
                raise ConflictError(f"{self._selection.stream} has another message {stored.seq} now; {_BEGAN_ANEW}")
        if pulled.is_finished and is_whole:
            self._failures = 0
            self.has_caught_up |= not pulled.deliveries and wait_s > 0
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
        while not reader.has_caught_up:
            for stored in await reader.read(wait_s=1):
                latest[stored.subject] = stored
                size += len(stored.subject) + len(stored.hdrs) + len(stored.data)
            if len(latest) > LISTED_MAX or size > LISTED_BYTES_MAX:
                raise ConflictError(f"a list may have {LISTED_MAX:,} entries and {LISTED_BYTES_MAX >> 20} MiB")
    return list(latest.values())
