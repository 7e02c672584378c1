"""Browses and searches the messages of a stream, with `STREAM.MSG.GET` alone, so that no consumer is needed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime
from typing import Final, NamedTuple, TypeVar

from msgspec import Struct

from natsfleet.monitor.console.login.payloads import Message, describe
from natsfleet.monitor.console.login.requests import Count, Request, check_filter, check_name, user_of
from natsfleet.monitor.console.login.text_search import contains_text
from natsfleet.monitor.console.publishers import find_publisher
from natsfleet.monitor.console.settings import parse_field
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import StoredMessage, get_message, parse_letter
from natsfleet.shared.operations.errors import NotFoundError
from natsfleet.shared.operations.messages import read_message
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.wire.typed_values import parse_list

T = TypeVar("T")

PAGE_MESSAGES: Final = 20
SEARCH_S: Final = 0.4
"""After this time a request returns what it has found, and the browser asks for more."""
LANES: Final = 16
"""This many ranges of sequences are read at once."""
LANE_MESSAGES_MAX: Final = 16


class Messages(Struct, frozen=True):
    """A page in ascending order. `older` and `newer` are values of `start` for its neighbours, and 0 means none.

    `before` is the value of that field for the exact page before this one. If the page `is_partial`, the time was up
    before it was full.
    """

    messages: list[Message]
    older: int = 0
    newer: int = 0
    has_more: bool = False
    before: int = 0
    is_partial: bool = False


async def gather(requests: Iterable[Awaitable[T]]) -> list[T]:
    """Wait for all requests, also after one has failed, and then raise the first error."""
    results = await asyncio.gather(*requests, return_exceptions=True)
    if error := next((each for each in results if isinstance(each, BaseException)), None):
        raise error
    return [each for each in results if not isinstance(each, BaseException)]


async def find_seq_at(api: JetStream, stream: str, when: datetime) -> int | None:
    """Return the sequence of the first message from that time on. A time without a zone is in UTC."""
    zoned = when if when.tzinfo else when.replace(tzinfo=UTC)
    stored = await get_message(api, stream, start_time=max(zoned, datetime.fromtimestamp(1, UTC)).isoformat())
    return stored.seq if stored else None


class _Lane(NamedTuple):
    """What a range of sequences holds. `read` counts all messages on the subject, and `found` has the wanted ones."""

    found: list[Message]
    read: int
    is_complete: bool


class _Found(NamedTuple):
    """`rest` holds the sequences that the search has not covered."""

    messages: list[Message]
    rest: range


class _Search:
    """Reads the messages on a subject in either direction.

    The server can only find the next message on a subject. The search therefore reads ranges, which it widens where
    the subject is rare and narrows where it is frequent.
    """

    def __init__(self, api: JetStream, stream: str, subject: str, is_wanted: Callable[[StoredMessage], bool]) -> None:
        self._api = api
        self._stream = stream
        self._subject = subject
        self._is_wanted = is_wanted

    async def run(self, rest: range) -> _Found:
        """Return the first page of wanted messages, in the order of `rest`."""
        found, width, deadline_s = list[Message](), 2, time.monotonic() + SEARCH_S
        while rest and len(found) < PAGE_MESSAGES and time.monotonic() < deadline_s:
            parts = [part for at in range(LANES) if (part := rest[at * width : (at + 1) * width])]
            lanes = await gather(self._read(part[:: part.step]) for part in parts)
            for lane in lanes:
                if not lane.is_complete:
                    width = max(width // 8, 1)
                    break
                found += lane.found[:: rest.step]
                rest = rest[width:]
            else:
                width *= 4 if sum(lane.read for lane in lanes) < 4 * LANES else 1
        if len(found) > PAGE_MESSAGES:
            rest = range(found[PAGE_MESSAGES].seq, rest.stop, rest.step)
        return _Found(found[:PAGE_MESSAGES], rest)

    async def _read(self, part: range) -> _Lane:
        found, seq = list[Message](), part.start
        for read in range(LANE_MESSAGES_MAX + 1):
            stored = await get_message(self._api, self._stream, seq=seq, next_by_subj=self._subject)
            if stored is None or stored.seq >= part.stop:
                return _Lane(found, read, True)
            found += [describe(stored)] if self._is_wanted(stored) else []
            if (seq := stored.seq + 1) == part.stop:
                return _Lane(found, read + 1, True)
        return _Lane(found, LANE_MESSAGES_MAX, False)


class ReadMessages(Request, frozen=True, tag="read_messages"):
    """Reads the page that ends `before` a sequence, or begins at `start` or at the time `since`, or else the last page.

    `subject` may be a list of filters. `header` is a part of a header line, `text` a part of the payload, and `publisher`
    a part of the publisher's user or site. The case of ASCII letters is ignored.
    `origin` and `consumer` select dead letters.
    """

    stream: str
    start: Count = 0
    before: Count = 0
    subject: str = ""
    since: datetime | None = None
    until: datetime | None = None
    header: str = ""
    text: str = ""
    publisher: str = ""
    origin: str = ""
    consumer: str = ""

    @property
    def _filters(self) -> list[str]:
        return parse_field(parse_list, self.subject)

    async def run(self, api: JetStream) -> Messages:
        filters = [check_filter(each) for each in self._filters]
        search = _Search(api, check_name(self.stream), filters[0] if len(filters) == 1 else ">", self._is_wanted)
        state = (await api.stream(self.stream)).state
        first, end = max(state.first_seq, 1), state.last_seq + 1
        if self.since is not None:
            first = await find_seq_at(api, self.stream, self.since) or end
        if self.until is not None:
            end = await find_seq_at(api, self.stream, self.until) or end
        if self.before or not (self.start or self.since):
            high = min(self.before or end, end)
            found, rest = await search.run(range(high - 1, first - 1, -1))
            found, low = found[::-1], rest.start + 1 if rest else first
        else:
            low = max(self.start, first)
            found, rest = await search.run(range(low, end))
            high = rest.start if rest else max(end, low)
        has_older = low > first
        return Messages(
            found,
            older=max(low - PAGE_MESSAGES, first) if has_older else 0,
            newer=high,
            has_more=high < end,
            before=low if has_older else 0,
            is_partial=bool(rest) and len(found) < PAGE_MESSAGES,
        )

    def _is_wanted(self, stored: StoredMessage) -> bool:
        filters = self._filters
        if len(filters) > 1 and not any(overlap(stored.subject, each) for each in filters):
            return False
        if self.text and not contains_text(stored.data, self.text):
            return False
        if self.origin or self.consumer:
            letter = parse_letter(stored)
            if letter is None or self.origin not in ("", letter.origin) or self.consumer not in ("", letter.consumer):
                return False
        if self.publisher and not ((publisher := find_publisher(stored)) and publisher.matches(self.publisher)):
            return False
        # Clients differ in whether a space follows the colon.
        header = self.header.encode().lower().replace(b": ", b":")
        return not header or header in stored.hdrs.partition(b"\r\n")[2].lower().replace(b": ", b":")


class ReadMessage(Request, frozen=True, tag="read_message"):
    """Reads one message whole."""

    stream: str
    seq: Count

    async def run(self, api: JetStream) -> Messages:
        stored = await require_message(api, self.stream, self.seq)
        return Messages([describe(stored, bytes_max=len(stored.data) + len(stored.hdrs))])


async def require_message(api: JetStream, stream: str, seq: int) -> StoredMessage:
    try:
        return await read_message(user_of(api), stream, seq)
    except NotFoundError:
        raise CommandError(f"{stream} no longer has a message {seq}") from None
