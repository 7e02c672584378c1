"""Fetches the messages of a pull consumer, and acknowledges, delays or terminates them."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import asdict

from natsfleet.http_api.web.call import Call, Query
from natsfleet.http_api.web.endpoint import Endpoint, Handler, Response
from natsfleet.http_api.web.events import StreamMessage, describe_message
from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.operations import consumers

_CONSUMER_PATH: Final = "/streams/{stream}/consumers/{consumer}"
_YEAR_S: Final = 365 * 86_400


class FetchQuery(Query, frozen=True, kw_only=True):
    batch: Annotated[int, Meta(ge=1, le=1000, description="The most messages to return.")] = 1
    wait: Annotated[float, Meta(ge=0, le=300, description="Seconds to wait if there is no message.")] = 20
    max_bytes: Annotated[
        int, Meta(ge=1024, le=8 << 20, description="The most bytes to return. A larger message comes alone.")
    ] = 1 << 20
    group: Annotated[str, Meta(description="The priority group, if the consumer has any.")] = ""
    pin: Annotated[str, Meta(description="The header `Nats-Pin-Id` of a message, once the caller is pinned.")] = ""


class DelayQuery(Query, frozen=True, kw_only=True):
    delay: Annotated[float, Meta(ge=0, le=_YEAR_S, description="Seconds until the next delivery.")] = 0


class TerminateQuery(Query, frozen=True, kw_only=True):
    reason: Annotated[str, Meta(max_length=200, description="Goes into the advisory and the dead letter.")] = ""


class FetchedMessage(StreamMessage, frozen=True, kw_only=True):
    """A delivery. `token` names it in the answer. `pending` counts the messages that wait for their first delivery."""

    token: str
    deliveries: int
    pending: int


class Fetched(Struct, frozen=True):
    """The next messages. There are none if the wait is over."""

    messages: list[FetchedMessage]


async def fetch(call: Call) -> None:
    """Return the messages that are available, or wait for the first. Each is delivered again unless it is answered."""
    query = call.query(FetchQuery)
    wanted = consumers.Pull(
        stream=call.path("stream"),
        consumer=call.path("consumer"),
        batch=query.batch,
        bytes_max=query.max_bytes,
        wait_s=query.wait,
        group=query.group,
        pin=query.pin,
    )
    call.connection.cancel_if_closed()
    call.respond_json(200, Fetched([_describe(each) for each in await consumers.fetch(call.client, wanted)]))


def _describe(delivery: consumers.Delivery) -> FetchedMessage:
    ack = delivery.ack
    token = urlsafe_b64encode(ack.text.removeprefix(consumers.ACK_PREFIX).encode(errors="surrogateescape"))
    message = asdict(describe_message(delivery.message))
    return FetchedMessage(**message, token=token.decode().rstrip("="), deliveries=ack.deliveries, pending=ack.pending)


async def _answer(call: Call, body: bytes) -> None:
    """A token is the ack subject, so any node takes it, and the user needs the permission to publish there."""
    try:
        ack = consumers.parse_ack_subject(consumers.ACK_PREFIX + urlsafe_b64decode(call.path("token") + "==").decode())
    except ValueError:
        ack = None
    if ack is None or ack.stream != call.path("stream") or ack.consumer != call.path("consumer"):
        raise Problem(ProblemType.INVALID, "the token is not that of a message which this consumer has delivered")
    await consumers.answer(call.client, ack, body)
    call.respond(204)


async def acknowledge(call: Call) -> None:
    """Acknowledge a message."""
    call.query(Query)
    await _answer(call, consumers.ACKNOWLEDGE)


async def delay(call: Call) -> None:
    """Have a message delivered again, at once or after a delay."""
    await _answer(call, consumers.encode_delay(call.query(DelayQuery).delay))


async def terminate(call: Call) -> None:
    """Have a message never delivered again."""
    await _answer(call, consumers.encode_termination(call.query(TerminateQuery).reason))


async def extend(call: Call) -> None:
    """Start a message's ack wait anew, because the work on it goes on."""
    call.query(Query)
    await _answer(call, consumers.IN_PROGRESS)


def _declare_answer(word: str, handle: Handler, query: type[Query] = Query) -> Endpoint:
    return Endpoint(
        method="POST",
        path=f"{_CONSUMER_PATH}/{word}/{{token}}",
        handle=handle,
        query=query,
        responses={204: Response(text="The consumer has confirmed the answer.")},
    )


ENDPOINTS: Final = (
    Endpoint(
        method="POST",
        path=f"{_CONSUMER_PATH}/fetch",
        handle=fetch,
        query=FetchQuery,
        responses={200: Response(text="The messages.", json=Fetched)},
    ),
    _declare_answer("ack", acknowledge),
    _declare_answer("nak", delay, DelayQuery),
    _declare_answer("term", terminate, TerminateQuery),
    _declare_answer("progress", extend),
)
