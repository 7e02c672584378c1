"""Messages as JSON, and responses of server-sent events."""

from __future__ import annotations

import asyncio
import math
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import datetime
from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta, Struct

from natsfleet.http_api.web.call import Call, Query
from natsfleet.http_api.web.headers import group_headers, split_block
from natsfleet.http_api.web.problems import Problem, ProblemType, to_problem
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.operations.readers import BATCH_MESSAGES, IDENTITY_PATTERN, Position, Selection, open_reader
from natsfleet.shared.wire.lines import printable

KEEP_ALIVE_S: Final = 15.0
"""A comment follows this much silence, so that proxies keep the connection and a lost client is noticed."""
SEQUENCE_MAX: Final = 10**18
_EVENT_FIELDS: Final = b"Content-Type: text/event-stream\r\nX-Accel-Buffering: no\r\n"
_EVENT_ID: Final = re.compile(
    rf"(?P<seq>[0-9]{{1,18}})(-(?P<identity>{IDENTITY_PATTERN})-(?P<time>[0-7]?[0-9a-f]{{1,15}})(?P<end>-end)?)?"
)

Encoding: TypeAlias = Literal["utf-8", "base64"]


class EventsQuery(Query, frozen=True, kw_only=True):
    limit: Annotated[int, Meta(ge=0, le=SEQUENCE_MAX, description="End after this many messages; 0 for never.")] = 0
    wait: Annotated[float, Meta(ge=0, le=86_400, description="End after this many seconds; 0 for never.")] = 0


class Content(Struct, frozen=True):
    """A payload in JSON: as text if it is UTF-8, and otherwise in base64."""

    data: str
    encoding: Encoding


def to_content(payload: bytes) -> Content:
    try:
        return Content(payload.decode(), "utf-8")
    except UnicodeDecodeError:
        return Content(b64encode(payload).decode(), "base64")


class StreamMessage(Struct, frozen=True, kw_only=True):
    """A stored message. `data` is its payload, in the given `encoding`."""

    subject: str
    seq: int
    time: datetime
    headers: dict[str, list[str]]
    data: str
    encoding: Encoding


def describe_message(stored: StoredMessage) -> StreamMessage:
    content = to_content(stored.data)
    return StreamMessage(
        subject=printable(stored.subject),
        seq=stored.seq,
        time=stored.time,
        headers=group_headers(split_block(stored.hdrs)),
        data=content.data,
        encoding=content.encoding,
    )


class Events:
    """Writes the events of one response, and keeps count of its limits."""

    def __init__(self, call: Call, query: EventsQuery) -> None:
        self._call = call
        self._clock = asyncio.get_running_loop().time
        self._end_s = self._clock() + query.wait if query.wait else math.inf
        self._left = query.limit or SEQUENCE_MAX
        self._lines: list[bytes] = []

    @property
    def is_open(self) -> bool:
        return self._left > 0 and self._clock() < self._end_s

    @property
    def batch_size(self) -> int:
        return min(self._left, BATCH_MESSAGES)

    @property
    def wait_s(self) -> float:
        """How long to wait for the next message."""
        return min(max(self._end_s - self._clock(), 0), KEEP_ALIVE_S)

    def add_message(self, data: object, *, position: Position | None = None) -> None:
        self._left -= 1
        if position is not None:
            self._lines.append(b"id: %b\n" % _encode_id(position))
        self._lines.append(b"data: %b\n\n" % msgspec.json.encode(data))

    def add_position(self, position: Position) -> None:
        """Tell the client where to resume, without an event."""
        self._lines.append(b"id: %b\n\n" % _encode_id(position))

    def add_notice(self, name: bytes, data: bytes) -> None:
        self._lines.append(b"event: %b\ndata: %b\n\n" % (name, data))

    async def flush(self) -> None:
        """Write what has been added, or else a comment."""
        data = b"".join(self._lines) or b":\n\n"
        self._lines.clear()
        await self._call.write(data)


@asynccontextmanager
async def send_events(call: Call, query: EventsQuery) -> AsyncIterator[Events]:
    """An error in the block becomes the last event."""
    call.connection.cancel_if_closed()
    call.start_response(200, _EVENT_FIELDS)
    events = Events(call, query)
    try:
        yield events
    except CommandError as error:
        events.add_notice(b"problem", to_problem(error).encode())
        await events.flush()
    call.finish()


def _encode_id(position: Position) -> bytes:
    suffix = b"" if position.is_message else b"-end"
    return b"%d-%b-%x%b" % (position.seq, position.identity.encode(), position.time_ns, suffix)


def read_last_event_id(call: Call, default: Position | None) -> Position | None:
    """The header wins, because a client that reconnects repeats its first URL."""
    text = call.headers.get(b"last-event-id", b"").strip()
    if not text:
        return default
    found = _EVENT_ID.fullmatch(text.decode(errors="replace"))
    if found is None:
        raise Problem(ProblemType.INVALID, "Last-Event-ID must be the ID of an event, or a sequence")
    seq = int(found["seq"])
    if found["time"] is None:
        return Position(seq=seq)
    is_message = seq > 0 and found["end"] is None
    return Position(seq=seq, identity=found["identity"], time_ns=int(found["time"], 16), is_message=is_message)


async def follow(call: Call, query: EventsQuery, selection: Selection, show: Callable[[StoredMessage], object]) -> None:
    """Send the selected messages of a stream, and the event `caught-up` when its end is first reached."""
    async with open_reader(call.client, selection) as reader:
        # The first pull comes before the response, so that a missing permission gets its status.
        messages = await reader.read(wait_s=0, count_max=query.limit or BATCH_MESSAGES)
        async with send_events(call, query) as events:
            if not messages and reader.position is not None:
                events.add_position(reader.position)
            is_announced = False
            while True:
                for stored, position in messages:
                    events.add_message(show(stored), position=position)
                if reader.has_caught_up and not is_announced:
                    is_announced = True
                    events.add_notice(b"caught-up", b"{}")
                await events.flush()
                if not events.is_open:
                    return
                messages = await reader.read(wait_s=events.wait_s, count_max=events.batch_size)
