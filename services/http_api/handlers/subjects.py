"""Publishes, sends requests, and subscribes."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from natsfleet.http_api.web.call import BYTES_FIELD, Call, Query
from natsfleet.http_api.web.endpoint import Endpoint, Response
from natsfleet.http_api.web.events import Encoding, EventsQuery, send_events, to_content
from natsfleet.http_api.web.headers import encode_block, group_headers, split_block
from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.user_client import NoRespondersError
from natsfleet.shared.operations import publishing
from natsfleet.shared.operations.api import TIMEOUT_S
from natsfleet.shared.operations.names import check_filter
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.lines import printable

_SHOWN_REPLY_BYTES: Final = 4096
_BATCH_HEADER: Final = b"\r\nNats-Batch-Id:"
_COMMIT_HEADER: Final = b"\r\nNats-Batch-Commit:"


class RequestQuery(Query, frozen=True, kw_only=True):
    timeout: Annotated[float, Meta(ge=0.01, le=300, description="Seconds to wait for the answer.")] = TIMEOUT_S


class PublishQuery(RequestQuery, frozen=True, kw_only=True):
    ack: Annotated[
        Literal["auto", "always", "never"],
        Meta(
            description="`auto` publishes only to a stream that the node knows of, and returns its ack. "
            "`always` publishes in any case, and waits for an ack. `never` waits for none."
        ),
    ] = "auto"


class Accepted(Struct, frozen=True):
    """No stream has confirmed that it has stored the message."""

    acknowledged: bool


class CoreMessage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A message on a subject. `data` is its payload, in the given `encoding`."""

    subject: str
    reply: str = ""
    headers: dict[str, list[str]]
    data: str
    encoding: Encoding


def _encode_headers(call: Call) -> bytes:
    lines = call.message_headers()
    key = call.headers.get(b"idempotency-key")
    if key is not None:
        if not key.strip() or any(line.startswith("Nats-Msg-Id:") for line in lines):
            raise Problem(ProblemType.INVALID, "Idempotency-Key must not be empty, and must be the only message ID")
        lines.append(f"Nats-Msg-Id: {key.strip().decode(errors='surrogateescape')}")
    return publishing.encode_headers(lines)


async def publish(call: Call) -> None:
    """Publish the body. Unless `ack` is `never`, the request succeeds only once a stream has taken the message."""
    query = call.query(PublishQuery)
    headers = _encode_headers(call)
    message = publishing.Outgoing(call.path("subject"), await call.read_payload(), headers, query.timeout)
    ack = None
    if query.ack != "never" and _BATCH_HEADER in headers and _COMMIT_HEADER not in headers:
        ack = await publishing.publish_staged(call.client, message)
    elif query.ack == "auto":
        ack = await publishing.publish(call.client, message)
    elif query.ack == "always":
        ack = await publishing.publish_to_stream(call.client, message)
    else:
        await publishing.publish_unacked(call.client, message)
    if ack is None:
        call.respond_json(202, Accepted(acknowledged=False))
    else:
        call.respond_json(200, ack)


async def send_request(call: Call) -> None:
    """Send the body as a request, and return the first reply."""
    query = call.query(RequestQuery)
    headers = _encode_headers(call)
    message = publishing.Outgoing(call.path("subject"), await call.read_payload(), headers, query.timeout)
    try:
        reply = await publishing.send_request(call.client, message)
    except NoRespondersError:
        raise Problem(ProblemType.NO_RESPONDERS, f"no responders on {message.subject!r}") from None
    if reply.headers:
        _check_reply(reply)
    call.respond(200, BYTES_FIELD + encode_block(reply.headers), reply.payload)


def _check_reply(reply: Message) -> None:
    """Raise the error that a reply states in its status, or in the headers of the NATS service API."""
    headers = {header.name: header.value for header in split_block(reply.headers)}
    code, _, text = reply.status.partition(" ")
    code = headers.get("Nats-Service-Error-Code", code if code.startswith(("4", "5")) else "")
    if code or "Nats-Service-Error" in headers:
        kind = ProblemType.SERVICE_REFUSED if code.startswith("4") else ProblemType.SERVICE_FAILED
        shown = reply.payload[:_SHOWN_REPLY_BYTES].decode(errors="replace")
        raise Problem(kind, headers.get("Nats-Service-Error", text), service_code=code, reply=shown)


async def subscribe(call: Call) -> None:
    """Send the messages on a subject, which may have wildcards, as they are published.

    The subscription exists when the response begins. What is published while the caller is away is not sent.
    """
    query = call.query(EventsQuery)
    if not call.path("subject"):
        raise Problem(ProblemType.INVALID, "the path names no subject")
    subject = check_filter(call.path("subject"))
    async with call.client.subscribe(subject) as subscription, send_events(call, query) as events:
        await events.flush()
        while events.is_open:
            message = await subscription.next(timeout_s=events.wait_s)
            room = events.batch_size
            while message is not None:
                events.add_message(_describe(message))
                room -= 1
                message = subscription.take() if room else None
            await events.flush()


def _describe(message: Message) -> CoreMessage:
    content = to_content(message.payload)
    return CoreMessage(
        subject=printable(message.subject),
        reply=printable(message.reply),
        headers=group_headers(split_block(message.headers)),
        data=content.data,
        encoding=content.encoding,
    )


ENDPOINTS: Final = (
    Endpoint(
        method="POST",
        path="/subjects/{subject:path}",
        handle=publish,
        query=PublishQuery,
        headers=("Idempotency-Key",),
        takes_bytes=True,
        responses={
            200: Response(text="A stream has stored the message.", json=publishing.Ack),
            202: Response(text="The message is published with `ack=never`, or staged in a batch.", json=Accepted),
        },
    ),
    Endpoint(
        method="GET",
        path="/subjects/{subject:path}",
        handle=subscribe,
        query=EventsQuery,
        responses={200: Response(text="One event for each message.", events=CoreMessage)},
    ),
    Endpoint(
        method="POST",
        path="/requests/{subject:path}",
        handle=send_request,
        query=RequestQuery,
        headers=("Idempotency-Key",),
        takes_bytes=True,
        responses={200: Response(text="The reply.", has_bytes=True)},
    ),
)
