"""The router's own subscriptions and requests to other servers in the system account."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import trio

from natsfleet.router.system.client import SystemClient
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.net.replies import collect
from natsfleet.shared.net.requester import Requester
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

FIRST_TAG: Final = 1 << 14

T = TypeVar("T")


class PeerRequests:
    """Sends requests in `account` and dispatches what arrives for them. `inbox` is a prefix unique to this router."""

    def __init__(self, system_client: SystemClient, *, account: int, server_id: str, inbox: str, log: Logger) -> None:
        self._system_client = system_client
        self.account: Final = account
        self._inbox = inbox
        self._log = log
        self._handlers: dict[int, Callable[[Delivery], None]] = {}
        self._requester = Requester[bytes](self.send, prefix=f"{inbox}.R.", new_event=trio.Event)
        self._has_response_inbox = False
        self.server_id: Final = server_id

    def serve(self, subject: str, handler: Callable[[Delivery], None]) -> None:
        """Pass the messages on `subject` to `handler`."""
        tag = FIRST_TAG + len(self._handlers)
        self._handlers[tag] = handler
        self._system_client.subscribe(account=self.account, subject=subject, tag=tag)

    def subscribe(self, subject: str, handler: Callable[[bytes], None]) -> None:
        """Pass the payloads on `subject` to `handler`, in order with all other messages."""
        self.serve(subject, lambda event: handler(event.payload))

    def open_inbox(self, handler: Callable[[bytes], None]) -> str:
        """Return a new reply subject whose responses go to `handler`."""
        subject = f"{self._inbox}.{len(self._handlers)}"
        self.subscribe(subject, handler)
        return subject

    def on_message(self, event: Delivery) -> bool:
        """Dispatch a delivery. Return False if it belongs to another component."""
        if (handler := self._handlers.get(event.tag)) is not None:
            handler(event)
        return handler is not None

    def send(self, subject: str, body: bytes, *, reply: str, headers: bytes = b"") -> None:
        self._system_client.publish(
            account=self.account, subject=subject.encode(), reply=reply.encode(), headers=headers, body=body
        )

    def respond(self, request: Delivery, body: bytes) -> None:
        self._system_client.publish(account=self.account, subject=request.reply, body=body)

    async def gather(
        self, subject: str, body: bytes, *, timeout_s: float, is_last: Callable[[bytes], bool]
    ) -> list[bytes]:
        """Send a request and return its responses, up to the one that `is_last` or the timeout."""
        if not self._has_response_inbox:
            self._has_response_inbox = True
            self.serve(self._requester.wildcard, self._on_response)
        with self._requester.send(subject, body) as inbox:
            return await collect(inbox, timeout_s=timeout_s, is_last=is_last)

    def _on_response(self, event: Delivery) -> None:
        if event.payload:
            self._requester.deliver(event.subject.decode(errors="replace"), event.payload)

    def decode(self, payload: bytes, message_type: type[T]) -> T | None:
        """Decode another server's message, or return None if it is malformed. Any system user can send one."""
        try:
            return decode_json(payload, message_type)
        except InvalidJsonError as error:
            self._log.debug(f"Ignoring a malformed system message: {error}")
            return None
