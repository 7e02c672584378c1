"""Publishes, sends requests, and watches a subject."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.monitor.console.login.interest import report_ack
from natsfleet.monitor.console.login.payloads import (
    PREVIEW_BYTES,
    Encoding,
    Message,
    describe,
    parse_headers,
    printable,
    to_bytes,
)
from natsfleet.monitor.console.login.requests import Change, Outcome, Request, check_filter, check_name, user_of
from natsfleet.shared.client.client import Client, Inbox, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.operations.errors import NoStreamError, SilentStreamError, UnknownStreamError
from natsfleet.shared.operations.names import check_subject
from natsfleet.shared.operations.publishing import Outgoing, publish, publish_unacked, send_request
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.wire import client_protocol as core
from natsfleet.shared.wire.plurals import counted

WATCH_MESSAGES_MAX: Final = 50
"""The server ends a watch's subscription after this many messages, so that a busy subject cannot flood the monitor."""
WATCH_IDLE_S: Final = 10
_REPLY_BYTES_MAX: Final = 1 << 16


def _describe_core(message: core.Message, *, bytes_max: int = PREVIEW_BYTES) -> Message:
    stored = StoredMessage(message.subject, 0, datetime.now(UTC), message.headers, message.payload)
    return replace(describe(stored, bytes_max=bytes_max), reply=printable(message.reply))


class _Outgoing(Change, frozen=True):
    subject: str
    headers: str = ""
    payload: str = ""
    encoding: Encoding = "text"

    def _encode(self) -> Outgoing:
        subject = check_subject(self.subject)
        return Outgoing(subject, to_bytes(self.payload, self.encoding), parse_headers(self.headers))

    def describe(self) -> str:
        return f"{self.__struct_config__.tag} {counted(len(self._encode().payload), 'byte')} on {self.subject!r}"


class Publish(_Outgoing, frozen=True, tag="publish"):
    """Waits for the ack if a stream stores the subject. `stream` is that of the page, which must store it."""

    stream: str = ""

    async def run(self, api: JetStream) -> Outcome:
        message = self._encode()
        await _check_stores(api, self.stream, self.subject)
        try:
            ack = await publish(user_of(api), message)
        except (NoStreamError, UnknownStreamError, SilentStreamError):
            await publish_unacked(user_of(api), message)
            text = "The server has accepted the message. No stream has acknowledged it."
            return Outcome(text, is_warning=bool(self.stream))
        if ack.duplicate:
            return Outcome(
                f"{ack.stream} did not store the message, because it is a duplicate of sequence {ack.seq}.",
                is_warning=True,
            )
        return await report_ack(api, ack, self.subject)


async def _check_stores(api: JetStream, stream: str, subject: str) -> None:
    """Raise CommandError if the page's stream would not get the message. A user may lack the permission to ask."""
    if not stream:
        return
    try:
        subjects = (await api.stream(check_name(stream))).config.get("subjects") or []
    except CommandError:
        return
    if not any(overlap(subject, each) for each in subjects):
        stored = f"only {' '.join(subjects)}" if subjects else "no subject of its own"
        raise CommandError(
            f"nothing was published, because {stream} does not store {subject}; it stores {stored}. "
            "The account's page publishes on any subject"
        )


class Replied(Outcome, frozen=True, kw_only=True):
    reply: Message


class SendRequest(_Outgoing, frozen=True, tag="request"):
    async def run(self, api: JetStream) -> Outcome:
        message, clock = self._encode(), asyncio.get_running_loop().time
        sent_s = clock()
        reply = await send_request(user_of(api), replace(message, timeout_s=api.client.settings.timeout_s))
        text = f"The reply came after {(clock() - sent_s) * 1000:,.0f} ms."
        return Replied(text, reply=_describe_core(reply, bytes_max=_REPLY_BYTES_MAX))


class WatchSubject(Request, frozen=True, tag="watch"):
    """Returns the messages since the session's last such request. An empty subject ends the watch."""

    subject: str = ""


class Watched(Struct, frozen=True):
    """If the watch `has_skipped`, messages after these may be missing."""

    messages: list[Message]
    has_skipped: bool = False


class Watch:
    """A subscription that ends when the browser no longer asks for its messages."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._scope = ExitStack()
        self._inbox: Inbox | None = None
        self._limit = 0
        self._expiry: asyncio.TimerHandle | None = None

    async def poll(self, subject: str) -> Watched:
        """Return what has arrived, and allow as many new messages. Raise CommandError if the user may not subscribe."""
        if not subject:
            self._stop()
            return Watched([])
        inbox = self._inbox if self._inbox is not None and self._inbox.subject == subject else self._start(subject)
        old_limit, self._limit = self._limit, inbox.received + WATCH_MESSAGES_MAX
        self._client.set_limit(inbox, self._limit)
        self._postpone_end()
        try:
            await self._client.flush()
            messages = inbox.take_waiting()
        except RequestError:
            self._stop()
            raise
        if has_skipped := inbox.received >= old_limit:  # The server may have ended it before the new limit came.
            self._start(subject)
            await self._client.flush()
        return Watched([_describe_core(each) for each in messages], has_skipped)

    def _start(self, subject: str) -> Inbox:
        self._stop()
        self._inbox = self._scope.enter_context(self._client.inbox(timeout_s=0, subject=check_filter(subject)))
        self._limit = WATCH_MESSAGES_MAX
        self._client.set_limit(self._inbox, self._limit)
        return self._inbox

    def _postpone_end(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(WATCH_IDLE_S, self._stop)

    def _stop(self) -> None:
        self._scope.close()
        self._inbox = None
