"""Fetches the messages of a pull consumer, and answers them."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.redrive.letters import StoredMessage
from natsfleet.shared.client.user_client import DeniedError, LimitedError, NoRespondersError, UserClient
from natsfleet.shared.net.jetstream import ConsumerInfo
from natsfleet.shared.operations.api import TIMEOUT_S, Lookups
from natsfleet.shared.operations.errors import ConflictError, InvalidError, NotFoundError, UnavailableError
from natsfleet.shared.operations.names import check_name
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.wire.client_protocol import Message

ACK_PREFIX: Final = "$JS.ACK."
ACKNOWLEDGE: Final = b"+ACK"
IN_PROGRESS: Final = b"+WPI"
LINGER_S: Final = 1.0
"""How long a pull that has a message waits for the next. It stays open if the consumer reaches `max_ack_pending`."""
_GRACE_S: Final = 5.0
"""How much longer than its expiry a pull waits for the server to end it."""
_EXPIRY_S_MIN: Final = 0.005
_SHORT_TOKENS: Final = 7
_LONG_TOKENS: Final = 9
_NUMBER_DIGITS_MAX: Final = 19
_TOO_LARGE: Final = "409 Message Size Exceeds MaxBytes"
_FINISHED: Final = ("404", "408", "409 Batch Completed", _TOO_LARGE)
_INTERRUPTED: Final = ("409 Leadership Change", "409 Server Shutdown")


class AckSubject(Struct, frozen=True):
    """The reply subject of a delivery, and what it says. `pending` counts the messages that have not been delivered."""

    text: str
    stream: str
    consumer: str
    deliveries: int
    stream_seq: int
    consumer_seq: int
    time_ns: int
    pending: int


def parse_ack_subject(text: str) -> AckSubject | None:
    if not text.startswith(ACK_PREFIX) or not is_valid_literal_subject(text):
        return None
    tokens = text.removeprefix(ACK_PREFIX).split(".")
    if len(tokens) >= _LONG_TOKENS:
        tokens = tokens[2:_LONG_TOKENS]  # The domain and the account come first.
    if len(tokens) != _SHORT_TOKENS:
        return None
    stream, consumer, *numbers = tokens
    if not all(each.isascii() and each.isdigit() and len(each) <= _NUMBER_DIGITS_MAX for each in numbers):
        return None
    return AckSubject(text, stream, consumer, *map(int, numbers))


class Delivery(Struct, frozen=True):
    message: StoredMessage
    ack: AckSubject


class Pull(Struct, frozen=True, kw_only=True):
    """Takes what is available, up to `batch` and `bytes_max`. If nothing is, it waits up to `wait_s`."""

    stream: str
    consumer: str
    batch: int
    bytes_max: int
    wait_s: float
    group: str = ""
    pin: str = ""


class Pulled(Struct, frozen=True):
    """`status` is what has ended the pull. It is empty if the batch is full, and None if the server has not ended it."""

    deliveries: list[Delivery]
    status: str | None

    @property
    def is_finished(self) -> bool:
        """Whether the server has sent nothing else."""
        return self.status is not None and (not self.status or self.status.startswith(_FINISHED))

    @property
    def finds_no_consumer(self) -> bool:
        return self.status is not None and self.status.startswith("503")

    def raise_refusal(self) -> None:
        """Raise the error that has ended the pull, unless it is only that the consumer has moved or is away."""
        if self.status is None or self.is_finished or self.finds_no_consumer or self.status.startswith(_INTERRUPTED):
            return
        code, _, text = self.status.partition(" ")
        if code == "403":
            raise DeniedError(text)
        if text == "Consumer Deleted":
            raise NotFoundError("the consumer or its stream has been deleted")
        if text == "Exceeded MaxWaiting":
            raise LimitedError("the consumer already has its max_waiting pull requests")
        if code == "400" or text.startswith("Exceeded"):
            raise InvalidError(text)
        if code.startswith("5"):
            raise UnavailableError(text)
        raise ConflictError(text)


async def pull(client: UserClient, wanted: Pull) -> Pulled:
    """A message that is larger than `bytes_max` comes alone."""
    pulled = await _pull_once(client, wanted)
    if pulled.status == _TOO_LARGE and not pulled.deliveries:
        return await _pull_once(client, replace(wanted, batch=1, bytes_max=0))
    return pulled


async def _pull_once(client: UserClient, wanted: Pull) -> Pulled:
    subject = f"$JS.API.CONSUMER.MSG.NEXT.{check_name(wanted.stream)}.{check_name(wanted.consumer)}"
    expires_ns = int(max(wanted.wait_s, _EXPIRY_S_MIN) * 1e9)
    request: dict[str, object] = {
        "batch": wanted.batch,
        "max_bytes": wanted.bytes_max,
        "no_wait": True,
        "expires": expires_ns,
    }
    if wanted.group:
        request["group"] = wanted.group
    if wanted.pin:
        request["id"] = wanted.pin
    body = msgspec.json.encode(request)
    deliveries: list[Delivery] = []
    async with client.subscribe() as inbox:
        client.publish(subject, body, reply=inbox.subject)
        while len(deliveries) < wanted.batch:
            try:
                message = await inbox.next(timeout_s=LINGER_S if deliveries else wanted.wait_s + _GRACE_S)
            except RequestError:
                if not deliveries:
                    raise
                message = None
            if message is None:
                return Pulled(deliveries, None)
            if (delivery := _parse_delivery(message)) is not None:
                deliveries.append(delivery)
            elif message.status:
                return Pulled(deliveries, message.status)
    return Pulled(deliveries, "")


def _parse_delivery(message: Message) -> Delivery | None:
    ack = parse_ack_subject(message.reply)
    if ack is None:
        return None
    time = datetime.fromtimestamp(ack.time_ns // 10**9, UTC).replace(microsecond=ack.time_ns % 10**9 // 1000)
    return Delivery(StoredMessage(message.subject, ack.stream_seq, time, message.headers, message.payload), ack)


async def fetch(client: UserClient, wanted: Pull) -> list[Delivery]:
    """Return the next messages, or none if the wait is over or the consumer has changed its leader."""
    pulled = await pull(client, wanted)
    if pulled.deliveries:
        return pulled.deliveries
    pulled.raise_refusal()
    if pulled.finds_no_consumer:
        await _look_up(client, wanted.stream, wanted.consumer)
    if pulled.finds_no_consumer or pulled.status is None:
        raise UnavailableError(f"the consumer {wanted.consumer} did not answer")
    return []


async def _look_up(client: UserClient, stream: str, consumer: str) -> ConsumerInfo | None:
    """Raise ApiError if the consumer does not exist. Return None if the user may not ask."""
    try:
        return await Lookups(client).read(ConsumerInfo, f"CONSUMER.INFO.{stream}.{consumer}")
    except DeniedError:
        return None


def encode_delay(delay_s: float) -> bytes:
    """Return the answer that has a message delivered again."""
    return b'-NAK {"delay":%d}' % int(delay_s * 1e9) if delay_s else b"-NAK"


def encode_termination(reason: str) -> bytes:
    return f"+TERM {reason}".strip().encode()


async def answer(client: UserClient, ack: AckSubject, body: bytes) -> None:
    """Return once the consumer has confirmed the answer to a delivery."""
    try:
        await client.request_within(TIMEOUT_S, ack.text, body)
    except NoRespondersError:
        info = await _look_up(client, ack.stream, ack.consumer)
        if info is not None and info.config.get("ack_policy") == "none":
            raise ConflictError(f"the consumer {ack.consumer} takes no acks") from None
        raise UnavailableError(f"the consumer {ack.consumer} did not answer") from None
