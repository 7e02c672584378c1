"""The connection of a user of the console or of the HTTP API, on asyncio.

Many callers can share it, because the router names the request or subscription that it refuses. A request costs one
write and one future. See `docs/design/http-api.md#outcomes`.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from enum import Enum
from typing import Final, TypeAlias

from msgspec import Struct

from natsfleet.shared.client.client import Access, Client, RequestError
from natsfleet.shared.client.connection import Connection
from natsfleet.shared.client.credentials import Login
from natsfleet.shared.client.direct_connection import DirectConnection, UnbufferedStream
from natsfleet.shared.client.handshake import Link, TlsPolicy
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.client.subscriptions import SharedBudget, Subscription
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.client_protocol import ControlLine, Delivered, Message, split_line
from natsfleet.shared.wire.lines import is_argument

REQUESTS_MAX: Final = 4096
SUBSCRIPTIONS_MAX: Final = 1024
BACKLOG_BYTES_MAX: Final = 64 << 20
"""How much may wait to be sent, as it does while a rate limit slows the user."""
_TIMEOUT_CHECK_S: Final = 0.05
_ASK_FOR_OUTCOMES: Final = b'INFO {"natsfleet_outcomes":true}\r\n'
_REPLIES_SID: Final = b"replies"
_REMOVED_SID: Final = re.compile(r' \(sid "(\w+)"\)$')
_NO_RESPONDERS: Final = b"NATS/1.0 503\r\n"
"""With a text after it, the status comes from a stream that cannot answer."""
_TOO_MANY_REQUESTS: Final = b"NATS/1.0 429"
_INBOX_HINT: Final = "allow that subject, or choose an inbox prefix that the user may subscribe to"
_RATE_LIMIT_TEXT: Final = "the user is over its rate limit"
_TASKS: Final = set[asyncio.Task[None]]()
"""asyncio itself keeps only weak references to tasks."""


class RefusedError(RequestError):
    """The message was not published, or the subscription was not made."""

    def __init__(self, text: str) -> None:
        super().__init__(text, is_transient=False, may_have_arrived=False)


class DeniedError(RefusedError):
    """The user lacks a permission."""


class LimitedError(RefusedError):
    """The user has reached a limit."""


class TooLargeError(RefusedError):
    """The message or its subject exceeds a limit of the server."""


class NoRespondersError(RequestError):
    def __init__(self) -> None:
        super().__init__("no responders", may_have_arrived=False)


class ReplyFrom:
    """The ends of a reply subject, which tell the router who is to see it."""

    ANYBODY: Final = ""
    NOBODY: Final = "$N"
    STREAM: Final = "$S"
    """The message is published only if the router knows a stream that would acknowledge it."""


class Outcome(Enum):
    """What the router says in place of a response. `engine/core/src/engine/outcomes.rs` describes each."""

    DONE = b"done"
    REFUSED = b"refused"
    LIMITED = b"limited"
    NO_STREAM = b"no_stream"
    NO_ACK = b"no_ack"
    NO_INBOX = b"no_inbox"


Answer: TypeAlias = Message | Outcome
ReplyFilter: TypeAlias = Callable[[Message], bool]


class Route(Struct, frozen=True, kw_only=True):
    """How a client reaches the router. `dial` returns a non-blocking socket."""

    dial: Callable[[], Awaitable[socket.socket]]
    tls: TlsPolicy
    control_line_bytes_max: int


class _Pending(Struct, gc=False):
    future: asyncio.Future[Answer]
    timeout_s: float
    deadline_s: float
    is_wanted: ReplyFilter | None


def _start_task(run: Callable[[], Coroutine[None, None, None]]) -> None:
    """Serve a connection beyond the HTTP request that has opened it."""
    task = asyncio.create_task(run())
    _TASKS.add(task)
    task.add_done_callback(_TASKS.discard)


class UserClient(Client):
    """Call `log_in` first. Unless it `needs_inbox`, it also serves a user who may only publish."""

    def __init__(self, settings: ConnectionSettings, login: Login, route: Route, *, needs_inbox: bool) -> None:
        super().__init__(settings, Access(login, route.tls, self._open_stream), start_task=_start_task)
        self._route = route
        self._needs_inbox = needs_inbox
        self._loop = asyncio.get_running_loop()
        self._stream: UnbufferedStream | None = None
        self._replies = f"{self._prefix}.{secrets.token_hex(11)}."
        self._has_inbox = False
        self._last_number = 0
        self._pending: dict[str, _Pending] = {}
        """By the reply subject of a request, or by the sid of a new subscription."""
        self._timer: asyncio.TimerHandle | None = None
        self._budget = SharedBudget()
        self._by_sid: dict[bytes, Subscription] = {}
        self._inboxes: dict[str, Subscription] = {}

    async def log_in(self) -> None:
        """Connect and subscribe to the replies. Raise RequestError."""
        await self.flush()  # The router reports outcomes from its next read on.
        try:
            await self._subscribe_to_replies()
        except DeniedError:
            if self._needs_inbox:
                raise

    async def _open_stream(self) -> UnbufferedStream:
        self._stream = UnbufferedStream(await self._route.dial())
        return self._stream

    def _open(self, link: Link) -> None:
        assert self._stream is not None, "the handshake has dialed"
        connection: Connection | DirectConnection
        if link.tls.is_required:
            connection = Connection(link.stream, on_item=self._on_item, on_lost=self._on_lost)
        else:
            unread = link.stream.buffer
            connection = DirectConnection(self._stream.socket, unread, on_item=self._on_item, on_lost=self._on_lost)
        self._connection = connection
        connection.write(_ASK_FOR_OUTCOMES)
        self._start_task(connection.run)

    async def _subscribe_to_replies(self) -> None:
        """A permission can be added while the connection is open, so a request asks again if it has to."""
        try:
            await self._add_subscription(f"{self._replies}*", _REPLIES_SID + b"%d" % next(self._sids))
        except DeniedError as error:
            raise DeniedError(f"{error}; {_INBOX_HINT}") from None
        self._has_inbox = True

    def close(self, error: RequestError | None = None) -> None:
        super().close(error)
        cause = str(error or "the connection was closed")
        for name in self._pending:
            self._fail(name, RequestError(cause))
        for subscription in self._by_sid.values():
            subscription.fail(RequestError(cause, may_have_arrived=False))

    # Requests

    async def request(
        self, subject: str, payload: bytes = b"", *, headers: bytes = b"", timeout_s: float = 0
    ) -> Message:
        return await self.request_within(max(timeout_s, self._timeout_s), subject, payload, headers=headers)

    async def request_within(
        self,
        timeout_s: float,
        subject: str,
        payload: bytes = b"",
        *,
        headers: bytes = b"",
        is_wanted: ReplyFilter | None = None,
    ) -> Message:
        """Return the first reply that `is_wanted`. Raise RequestError."""
        if not self._has_inbox:
            await self._subscribe_to_replies()
        reply = self._send(subject, payload, headers, ReplyFrom.ANYBODY)
        try:
            answer = await self._expect(reply, timeout_s, is_wanted)
        finally:
            del self._pending[reply]
        assert isinstance(answer, Message), "the router keeps such a reply subject"
        return answer

    async def offer(
        self, subject: str, payload: bytes, *, headers: bytes, reply_from: str, timeout_s: float, is_wanted: ReplyFilter
    ) -> Answer:
        """Publish a message whose reply subject the router may remove. Raise RequestError."""
        while True:
            reply = self._send(subject, payload, headers, reply_from)
            try:
                answer = await self._expect(reply, timeout_s, is_wanted)
            finally:
                del self._pending[reply]
            if answer is not Outcome.NO_INBOX:
                return answer
            await self._subscribe_to_replies()

    def send_and_forget(self, subject: str, payload: bytes = b"") -> None:
        """Send a request whose response nobody waits for, unless the connection cannot take it."""
        try:
            self._send(subject, payload, b"", ReplyFrom.ANYBODY)
        except RequestError:
            return

    def _send(self, subject: str, payload: bytes, headers: bytes, reply_from: str) -> str:
        """Write a message, and return its reply subject."""
        self._last_number += 1
        reply = f"{self._replies}{self._last_number}{reply_from}"
        self.publish(subject, payload, reply=reply, headers=headers)
        return reply

    def publish(self, subject: str, payload: bytes = b"", *, reply: str = "", headers: bytes = b"") -> None:
        """Refuse whatever would make the server close the connection, because other callers use it too."""
        connection = self._connection
        if connection is None:
            raise RequestError("the connection was lost", may_have_arrived=False)
        if not subject or not is_argument(subject):
            raise RefusedError(f"{subject!r} is not a valid subject")
        size = len(headers) + len(payload)
        if size > self.info.max_payload:
            raise TooLargeError(f"{size} bytes exceed the max_payload of {self.info.max_payload}")
        if len(self._pending) >= REQUESTS_MAX or connection.backlog_bytes > BACKLOG_BYTES_MAX:
            raise LimitedError("too many requests of this login are waiting")
        if headers:
            line = self._encode_line(f"HPUB {subject} {reply} {len(headers)} {size}\r\n")
        else:
            line = self._encode_line(f"PUB {subject} {reply} {size}\r\n")
        connection.write(b"".join((line, headers, payload, b"\r\n")))

    def _encode_line(self, text: str) -> bytes:
        line = text.encode(errors="surrogateescape")
        if len(line) > self._route.control_line_bytes_max:
            raise RefusedError(f"the subject does not fit the max_control_line of {self._route.control_line_bytes_max}")
        return line

    def _expect(self, name: str, timeout_s: float, is_wanted: ReplyFilter | None) -> asyncio.Future[Answer]:
        """The caller removes `name` from `_pending`."""
        future: asyncio.Future[Answer] = self._loop.create_future()
        self._pending[name] = _Pending(future, timeout_s, self._loop.time() + timeout_s, is_wanted)
        if self._timer is None:
            self._timer = self._loop.call_later(_TIMEOUT_CHECK_S, self._end_late_requests)
        return future

    def _end_late_requests(self) -> None:
        """One timer for the connection costs less than one for each request."""
        now_s = self._loop.time()
        for name, pending in self._pending.items():
            if pending.deadline_s <= now_s:
                self._fail(name, RequestError(f"no response within {pending.timeout_s:g} s"))
        self._timer = self._loop.call_later(_TIMEOUT_CHECK_S, self._end_late_requests) if self._pending else None

    def _fail(self, name: str, error: RequestError) -> None:
        pending = self._pending.get(name)
        if pending is not None and not pending.future.done():
            pending.future.set_exception(error)
        elif (inbox := self._inboxes.get(name)) is not None:
            inbox.fail(error)

    # Subscriptions

    @asynccontextmanager
    async def subscribe(self, subject: str = "") -> AsyncIterator[Subscription]:
        """Subscribe to a subject, or else to a new inbox. A refused request with that inbox ends the subscription."""
        if len(self._by_sid) >= SUBSCRIPTIONS_MAX:
            raise LimitedError(f"this login already has {SUBSCRIPTIONS_MAX} subscriptions")
        sid = b"%d" % next(self._sids)
        inbox = f"{self._prefix}.{secrets.token_hex(11)}.1"
        subscription = Subscription(subject or inbox, self._budget)
        self._by_sid[sid] = subscription
        self._inboxes[inbox] = subscription
        try:
            await self._add_subscription(subscription.subject, sid)
            yield subscription
        finally:
            del self._by_sid[sid]
            del self._inboxes[inbox]
            subscription.discard()
            if self._connection is not None:
                self._connection.write(b"UNSUB %b\r\n" % sid)

    async def _add_subscription(self, subject: str, sid: bytes) -> None:
        if self._connection is None:
            raise RequestError("the connection was lost", may_have_arrived=False)
        if not is_argument(subject):
            raise RefusedError(f"{subject!r} is not a valid subject")
        name = sid.decode()
        self._connection.write(self._encode_line(f"SUB {subject} {name}\r\n"))
        try:
            await self._expect(name, self._timeout_s, None)
        except RequestError as error:
            error.may_have_arrived = False
            raise
        finally:
            del self._pending[name]

    # Input

    def _on_item(self, item: Delivered | ControlLine) -> None:
        if isinstance(item, ControlLine):
            if item.operation == b"OUTCOME":
                self._on_outcome(item.line)
            else:
                super()._on_item(item)
        elif item.sid.startswith(_REPLIES_SID):
            self._on_reply(item.message)
        elif (subscription := self._by_sid.get(item.sid)) is not None:
            subscription.add(item.message)
        else:
            super()._on_item(item)

    def _on_reply(self, message: Message) -> None:
        pending = self._pending.get(message.subject)
        if pending is None or pending.future.done():
            return
        if message.headers.startswith(_NO_RESPONDERS) and not message.payload:
            pending.future.set_exception(NoRespondersError())
        elif message.headers.startswith(_TOO_MANY_REQUESTS):
            pending.future.set_exception(LimitedError(_RATE_LIMIT_TEXT))
        elif pending.is_wanted is None or pending.is_wanted(message):
            pending.future.set_result(message)

    def _on_outcome(self, line: bytes) -> None:
        _, raw_name, word = split_line(line)
        name = raw_name.decode(errors="surrogateescape")
        outcome = Outcome(word)
        if outcome is Outcome.REFUSED:
            self._fail(name, self._take_refusal())
        elif outcome is Outcome.LIMITED:
            self._fail(name, LimitedError(_RATE_LIMIT_TEXT))
        elif (pending := self._pending.get(name)) is not None and not pending.future.done():
            pending.future.set_result(outcome)

    def _take_refusal(self) -> RefusedError:
        text = self._refusal
        self._refusal = ""
        if text.startswith(errors.MAXIMUM_SUBSCRIPTIONS_EXCEEDED):
            return LimitedError(text)
        if text.startswith("Permissions Violation"):
            return DeniedError(text)
        return RefusedError(text)

    def _on_error(self, text: str, *, subject: str) -> None:
        """Handle a subscription that the server has removed. An outcome follows most other errors."""
        removed = _REMOVED_SID.search(text)
        sid = removed[1].encode() if removed else b""
        if sid.startswith(_REPLIES_SID):
            self._has_inbox = False
        elif (subscription := self._by_sid.get(sid)) is not None:
            subscription.fail(DeniedError(text))
        elif self._subscriptions or self._flushes:
            super()._on_error(text, subject=subject)
