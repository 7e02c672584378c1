"""Publishes messages and sends requests. See `docs/design/http-api.md#publishing`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.client.notes import Notes
from natsfleet.shared.client.user_client import (
    Answer,
    DeniedError,
    NoRespondersError,
    Outcome,
    ReplyFilter,
    ReplyFrom,
    UserClient,
)
from natsfleet.shared.operations.api import TIMEOUT_S, Lookups, build_change_error
from natsfleet.shared.operations.errors import (
    ConditionError,
    ConflictError,
    NoStreamError,
    NotFoundError,
    SilentStreamError,
    UnavailableError,
    UnknownStreamError,
)
from natsfleet.shared.operations.names import check_subject
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

_WRONG_SEQUENCE: Final = (ErrorCode.WRONG_LAST_SEQUENCE, ErrorCode.WRONG_LAST_SEQUENCE_IN_BATCH)
_WITHOUT_JETSTREAM: Final = (ErrorCode.NOT_ENABLED_FOR_ACCOUNT, ErrorCode.ACCOUNT_NOT_FOUND)
_NO_STREAM_TEXT: Final = "no stream has taken the message"
_UNACKED_HINT: Final = "use ack=never to publish without a confirmation"
_UNKNOWN_HINT: Final = f"{_UNACKED_HINT}, or ack=always for a stream of a nats-server in another domain"

_MAY_NOT_ASK: Final = Notes[bool](lifetime_s=3600, count_max=1)
"""Keeps a user who may not list streams from causing a permissions violation with every new subject."""


class Ack(Struct, frozen=True, omit_defaults=True):
    """A stream has stored the message as `seq`. If it is a `duplicate`, that was an earlier one with the same ID."""

    stream: str
    seq: int
    duplicate: bool = False
    domain: str = ""
    val: str = ""


class _AckOrError(Struct, frozen=True):
    stream: str = ""
    seq: int = 0
    duplicate: bool = False
    domain: str = ""
    val: str = ""
    error: ErrorInfo | None = None


class _Names(Struct, frozen=True):
    streams: list[str] | None = None


def encode_headers(lines: Sequence[str]) -> bytes:
    """Return the header block of these lines, which may hold surrogate escapes."""
    if not lines:
        return b""
    return "\r\n".join(("NATS/1.0", *lines, "", "")).encode(errors="surrogateescape")


class _AckReader:
    """Passes over the replies of ordinary subscribers, and keeps the stream's."""

    __slots__ = ("_found",)

    def accept(self, reply: Message) -> bool:
        try:
            self._found = decode_json(reply.payload, _AckOrError)
        except InvalidJsonError:
            return False
        if self._found.error is not None:
            return self._found.error.err_code != 0
        return bool(self._found.stream and self._found.seq)

    def take(self) -> Ack:
        found = self._found
        if found.error is None:
            return Ack(found.stream, found.seq, found.duplicate, found.domain, found.val)
        if found.error.err_code in _WRONG_SEQUENCE:
            raise ConditionError(found.error.description)
        raise build_change_error(found.error)


class Outgoing(Struct, frozen=True):
    """A message to publish. `headers` is a whole header block, or empty."""

    subject: str
    payload: bytes = b""
    headers: bytes = b""
    timeout_s: float = TIMEOUT_S


async def _offer(client: UserClient, message: Outgoing, reply_from: str) -> Ack | Outcome:
    reader = _AckReader()
    try:
        answer: Answer = await client.offer(
            message.subject,
            message.payload,
            headers=message.headers,
            reply_from=reply_from,
            timeout_s=message.timeout_s,
            is_wanted=reader.accept,
        )
    except NoRespondersError:
        raise UnavailableError(_NO_STREAM_TEXT) from None
    return answer if isinstance(answer, Outcome) else reader.take()


async def publish(client: UserClient, message: Outgoing) -> Ack:
    """Publish only if the router or JetStream knows a stream for the subject, and return its ack."""
    subject = check_subject(message.subject)
    answer = await _offer(client, message, ReplyFrom.STREAM)
    if isinstance(answer, Ack):
        return answer
    if answer is Outcome.NO_ACK:
        raise SilentStreamError(f"the stream of {subject!r} acknowledges no messages; {_UNACKED_HINT}")
    is_stored = await _ask_whether_stored(client, subject)
    if is_stored is None:
        raise UnknownStreamError(f"this node cannot tell whether a stream stores {subject!r}; {_UNKNOWN_HINT}")
    if not is_stored:
        raise NoStreamError(f"no stream that this node knows of stores {subject!r}; {_UNKNOWN_HINT}")
    return await publish_acked(client, message)


async def _ask_whether_stored(client: UserClient, subject: str) -> bool | None:
    """JetStream also knows the streams that are offline. Return None if the user or this node cannot ask."""
    if not client.info.jetstream or _MAY_NOT_ASK.get(client, ""):
        return None
    try:
        names = await Lookups(client).read(_Names, "STREAM.NAMES", {"subject": subject})
    except DeniedError:
        _MAY_NOT_ASK.set(client, "", True)
        return None
    except ApiError as error:
        if error.err_code in _WITHOUT_JETSTREAM:
            return False
        raise
    return bool(names.streams)


async def publish_acked(client: UserClient, message: Outgoing) -> Ack:
    """Publish with a reply subject, whatever the router knows, and return a stream's ack."""
    reader = _AckReader()
    await _request_ack(client, message, reader.accept)
    return reader.take()


async def publish_to_stream(client: UserClient, message: Outgoing) -> Ack:
    """Like `publish_acked`, but raise NotFoundError if nobody takes the message and JetStream knows no stream for it."""
    try:
        return await publish_acked(client, message)
    except UnavailableError:
        is_stored = await _ask_whether_stored(client, message.subject)
        if is_stored is False:
            raise NotFoundError(f"no stream that this node can reach stores {message.subject!r}") from None
        raise


async def _request_ack(client: UserClient, message: Outgoing, is_wanted: ReplyFilter) -> Message:
    subject = check_subject(message.subject)
    try:
        return await client.request_within(
            message.timeout_s, subject, message.payload, headers=message.headers, is_wanted=is_wanted
        )
    except NoRespondersError:
        raise UnavailableError(_NO_STREAM_TEXT) from None


async def publish_staged(client: UserClient, message: Outgoing) -> Ack | None:
    """Publish a message of an atomic batch. Before the commit, a stream confirms it with an empty reply: return None."""
    reader = _AckReader()

    def is_wanted(reply: Message) -> bool:
        return not reply.payload or reader.accept(reply)

    reply = await _request_ack(client, message, is_wanted)
    return reader.take() if reply.payload else None


async def publish_unacked(client: UserClient, message: Outgoing) -> None:
    """Publish without a reply subject. Return once the router has taken the message."""
    check_subject(message.subject)
    await _offer(client, message, ReplyFrom.NOBODY)


async def store(client: UserClient, stream: str, message: Outgoing, *, what: str) -> Ack:
    """Publish to a subject of `stream`, and tell why if it cannot take the message. Errors call the message `what`."""
    answer = await _offer(client, message, ReplyFrom.STREAM)
    if isinstance(answer, Ack):
        return answer
    if answer is Outcome.NO_ACK:
        raise SilentStreamError(f"{stream} acknowledges no messages")
    try:
        origin = (await Lookups(client).stream(stream)).config.get("mirror")
    except DeniedError:
        origin = None
    if origin:
        raise ConflictError(f"{stream} is a mirror; change the {what} in {origin['name']}")
    return await publish_acked(client, message)


async def send_request(client: UserClient, message: Outgoing) -> Message:
    subject = check_subject(message.subject)
    return await client.request_within(message.timeout_s, subject, message.payload, headers=message.headers)
