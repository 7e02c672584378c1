"""Publishes, sends requests, and watches a subject."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.monitor.console.login.payloads import (
    PREVIEW_BYTES,
    Encoding,
    Message,
    describe,
    parse_headers,
    printable,
    to_bytes,
)
from natsfleet.monitor.console.login.requests import Change, Outcome, Request, Response, check_filter
from natsfleet.shared.client.client import Client, Inbox, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.wire import client_protocol as core
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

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

    def _encode(self) -> core.Message:
        if not is_valid_literal_subject(self.subject):
            raise CommandError(f"{self.subject!r} is not a subject without wildcards")
        return core.Message(self.subject, "", parse_headers(self.headers), to_bytes(self.payload, self.encoding))

    def describe(self) -> str:
        return f"{self.__struct_config__.tag} {counted(len(self._encode().payload), 'byte')} on {self.subject!r}"


class _Names(Struct, frozen=True):
    streams: list[str] | None = None


class _Ack(Struct, frozen=True):
    """What a stream's answer has, also if it is a refusal."""

    stream: str


class Publish(_Outgoing, frozen=True, tag="publish"):
    """Waits for the ack if a stream stores the subject. `stream` is that of the page, for a user who may not look it up."""

    stream: str = ""

    async def run(self, api: JetStream) -> Outcome:
        message, client = self._encode(), api.client
        if (is_acknowledged := await self._is_acknowledged(api)) is None:
            is_acknowledged, note = bool(self.stream), "The console could not ask whether a stream stores this subject."
        else:
            note = "No stream acknowledges messages on this subject."
        if not is_acknowledged:
            client.publish(message.subject, message.payload, headers=message.headers)
            await client.flush(published=self.subject)
            return Outcome(f"The server has accepted the message. {note}")
        with client.inbox(timeout_s=0) as inbox:
            inbox.asked = self.subject
            client.publish(message.subject, message.payload, reply=inbox.subject, headers=message.headers)
            ack = api.decode(api.check(await _receive_ack(inbox), f"the message on {self.subject}"), Response)
        if ack.duplicate:
            return Outcome(f"{ack.stream} did not store the message, because it is a duplicate of sequence {ack.seq}.")
        return Outcome(f"{ack.stream} has accepted the message as sequence {ack.seq}.")

    async def _is_acknowledged(self, api: JetStream) -> bool | None:
        """Return None if that cannot be found out. A reply subject would make any other message a request."""
        with suppress(CommandError):
            body = msgspec.json.encode({"subject": self.subject})
            names = api.decode(await api.request(f"{api.prefix}STREAM.NAMES", body), _Names).streams
            return bool(names and not (await api.stream(names[0])).config.get("no_ack"))
        return None


async def _receive_ack(inbox: Inbox) -> bytes:
    """Pass over the replies of ordinary subscribers."""
    while not (reply := await inbox.next()).status.startswith("503"):
        with suppress(InvalidJsonError):
            decode_json(reply.payload, _Ack)
            return reply.payload
    raise CommandError("no stream has taken the message")


class Replied(Outcome, frozen=True, kw_only=True):
    reply: Message


class SendRequest(_Outgoing, frozen=True, tag="request"):
    async def run(self, api: JetStream) -> Outcome:
        message, clock = self._encode(), asyncio.get_running_loop().time
        sent_s = clock()
        reply = await api.client.request(message.subject, message.payload, headers=message.headers)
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
