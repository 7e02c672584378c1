"""Follows a stream, and reads and deletes its messages."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta

from natsfleet.http_api.web.call import BYTES_FIELD, Call, Query
from natsfleet.http_api.web.endpoint import Endpoint, Response
from natsfleet.http_api.web.events import (
    SEQUENCE_MAX,
    EventsQuery,
    StreamMessage,
    describe_message,
    follow,
    read_last_event_id,
)
from natsfleet.http_api.web.headers import encode_block, encode_field
from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.operations import messages
from natsfleet.shared.operations.names import check_filter
from natsfleet.shared.operations.readers import Position, Selection

MESSAGE_HEADERS: Final = ("Nats-Subject", "Nats-Sequence", "Nats-Time-Stamp")
_SEQUENCE_DIGITS_MAX: Final = 18


class FollowQuery(EventsQuery, frozen=True, kw_only=True):
    subject: Annotated[str, Meta(description="Only the messages that match this filter.")] = ""
    start: Annotated[Literal["all", "new"], Meta(description="Whether to send the stored messages first.")] = "all"
    after: Annotated[int, Meta(ge=0, le=SEQUENCE_MAX, description="Start after this sequence, if it is not 0.")] = 0


class DeleteQuery(Query, frozen=True, kw_only=True):
    erase: Annotated[bool, Meta(description="Also overwrite the stored bytes.")] = False


def encode_message_fields(stored: StoredMessage) -> bytes:
    """Return the header lines of a response whose body is a stored message."""
    time = stored.time.isoformat().replace("+00:00", "Z").encode()
    position = b"Nats-Sequence: %d\r\nNats-Time-Stamp: %b\r\n" % (stored.seq, time)
    return b"".join((BYTES_FIELD, encode_field(b"Nats-Subject", stored.subject), position, encode_block(stored.hdrs)))


def _read_sequence(call: Call) -> int:
    text = call.path("seq")
    if not (text.isascii() and text.isdigit() and len(text) <= _SEQUENCE_DIGITS_MAX and int(text)):
        raise Problem(ProblemType.INVALID, f"{text!r} is not a sequence")
    return int(text)


async def follow_stream(call: Call) -> None:
    """Send a stream's messages in order, and then the new ones as they are stored.

    A caller that returns with `Last-Event-ID` misses nothing. It gets 409 if the stream has another history by then.
    """
    query = call.query(FollowQuery)
    selection = Selection(
        stream=call.path("stream"),
        subject=query.subject and check_filter(query.subject),
        start=query.start,
        after=read_last_event_id(call, Position(seq=query.after) if query.after else None),
    )
    await follow(call, query, selection, describe_message)


async def read_message(call: Call) -> None:
    """Return the payload of one message."""
    call.query(Query)
    stored = await messages.read_message(call.client, call.path("stream"), _read_sequence(call))
    call.respond(200, encode_message_fields(stored), stored.data)


async def delete_message(call: Call) -> None:
    """Delete one message."""
    query = call.query(DeleteQuery)
    await messages.delete_message(call.client, call.path("stream"), _read_sequence(call), erases=query.erase)
    call.respond(204)


ENDPOINTS: Final = (
    Endpoint(
        method="GET",
        path="/streams/{stream}/messages/{seq}",
        handle=read_message,
        responses={200: Response(text="The payload.", has_bytes=True, headers=MESSAGE_HEADERS)},
    ),
    Endpoint(
        method="DELETE",
        path="/streams/{stream}/messages/{seq}",
        handle=delete_message,
        query=DeleteQuery,
        responses={204: Response(text="The message is deleted.")},
    ),
    Endpoint(
        method="GET",
        path="/streams/{stream}/messages",
        handle=follow_stream,
        query=FollowQuery,
        headers=("Last-Event-ID",),
        responses={200: Response(text="One event for each message.", events=StreamMessage)},
    ),
)
