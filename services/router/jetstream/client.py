"""Requests from the control plane to JetStream and to other routers, in one account."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, TypeVar

import trio

from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.native import MqttEngine
from natsfleet.shared.net.jetstream import JetStreamApi, Reply
from natsfleet.shared.net.replies import collect
from natsfleet.shared.net.requester import Requester
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.shared.wire.untrusted_json import InvalidJsonError

T = TypeVar("T")

IN_FLIGHT_MAX: Final = 128
"""Requests per account. It keeps a reconnect storm from filling the API queue."""

TIMEOUT_S: Final = 5.0
ATTEMPT_S: Final = 2.0
RETRY_PAUSE_S: Final = 0.1
_TOO_MANY_REQUESTS: Final = 429


class StoreError(Exception):
    """JetStream did not respond, or holds something unusable."""


class RejectedError(StoreError):
    """JetStream responded with an error."""

    def __init__(self, description: str, *, err_code: int = 0) -> None:
        super().__init__(description)
        self.err_code = err_code


class _NoAnswerError(Exception):
    """A reply does not settle its request, which is then repeated."""


def status(message: Delivery) -> bytes:
    """Return the code of a status message, or nothing."""
    return message.headers[9:12] if message.headers.startswith(b"NATS/1.0 ") else b""


def header(message: Delivery, name: bytes) -> bytes:
    """Return the last value of a header, which is the one that a stream added."""
    _, found, rest = message.headers.rpartition(b"\r\n" + name + b":")
    return rest.partition(b"\r\n")[0].strip() if found else b""


class JetStreamClient(JetStreamApi):
    """Sends requests in one account. It repeats those to JetStream, so they must be idempotent.

    The API's methods raise RejectedError for an error that is not temporary, and StoreError after `timeout_s`.
    The owner passes the deliveries with `tag` to `on_response`. `inbox` is a prefix that is unique to this router.
    """

    def __init__(self, engine: MqttEngine, *, account: int, inbox: str, tag: int) -> None:
        self._engine = engine
        self._account = account
        self._tag = tag
        self._requester = Requester[Delivery](self._publish, prefix=inbox, new_event=trio.Event)
        self._slots = trio.Semaphore(IN_FLIGHT_MAX)
        self._answered_at = -math.inf
        engine.subscribe(account, self._requester.wildcard, tag=tag)

    @property
    def prefix(self) -> str:
        return "$JS.API."

    @property
    def timeout_s(self) -> float:
        return TIMEOUT_S

    def on_response(self, message: Delivery) -> None:
        self._requester.deliver(message.subject.decode(errors="replace"), message)

    def _publish(self, subject: str, payload: bytes, *, reply: str, headers: bytes) -> None:
        self._engine.publish(Message(self._account, subject.encode(), payload, reply.encode(), headers), tag=self._tag)

    async def request(
        self, subject: str, payload: bytes, *, timeout_s: float, headers: bytes = b"", is_batch: bool = False
    ) -> list[Delivery]:
        """Send a request once. Return its responses, or none if it had no receiver or timed out.

        A batch ends with a status message.
        """

        def is_last(message: Delivery) -> bool:
            return not is_batch or bool(status(message))

        with self._requester.send(subject, payload, headers=headers) as inbox:
            found = await collect(inbox, timeout_s=timeout_s, is_last=is_last)
        return found if found and is_last(found[-1]) and status(found[-1]) != b"503" else []

    async def retry(
        self,
        subject: str,
        payload: bytes,
        *,
        is_final: Callable[[list[Delivery]], bool],
        headers: bytes = b"",
        is_batch: bool = False,
    ) -> list[Delivery]:
        """Repeat a request until its responses are final. Raise StoreError after `timeout_s`."""
        asked_at = trio.current_time()
        try:
            self._slots.acquire_nowait()  # `acquire` would yield to the event loop even if a slot is free
        except trio.WouldBlock:
            await self._slots.acquire()
        try:
            # Waiting for a slot counts towards the timeout only while JetStream answers no request at all.
            deadline = max(asked_at, self._answered_at) + self.timeout_s
            attempt_s = ATTEMPT_S
            while (left_s := deadline - trio.current_time()) > 0:
                timeout_s = min(attempt_s, left_s)
                found = await self.request(subject, payload, timeout_s=timeout_s, headers=headers, is_batch=is_batch)
                if found and is_final(found):
                    self._answered_at = trio.current_time()
                    return found
                await trio.sleep(RETRY_PAUSE_S)
                attempt_s *= 2
        finally:
            self._slots.release()
        raise StoreError(f"JetStream did not respond to {subject}, so it is starting or has no quorum")

    async def _exchange(self, subject: str, payload: bytes, *, headers: bytes, read: Callable[[Reply], T]) -> T:
        outcomes: list[T | RejectedError] = []

        def is_final(found: list[Delivery]) -> bool:
            try:
                outcomes.append(read(found[0]))
            except RejectedError as error:
                outcomes.append(error)
            except _NoAnswerError:
                return False
            return True

        await self.retry(subject, payload, is_final=is_final, headers=headers)
        (outcome,) = outcomes
        if isinstance(outcome, RejectedError):
            raise outcome
        return outcome

    def _build_rejection(self, error: ErrorInfo, *, endpoint: str) -> Exception:
        if error.code == _TOO_MANY_REQUESTS or error.err_code == ErrorCode.UNAVAILABLE:
            return _NoAnswerError(error.description)
        return RejectedError(error.description, err_code=error.err_code)

    def _build_invalid_response(self, error: InvalidJsonError) -> Exception:
        return _NoAnswerError(str(error))  # a client that subscribes to everything has responded
