"""Sends API responses and their audit advisories."""

from __future__ import annotations

import random
import time
from typing import Final

from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall, Response
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.native import AuditEncoder

AUDIT_SUBJECT: Final = b"$JS.EVENT.ADVISORY.API"


class ResponseSender:
    """Collects messages until `flush`, because waking the forwarding thread costs more than a cheap request."""

    def __init__(self, publisher: Publisher, *, server: str, domain: str) -> None:
        self._publisher = publisher
        self._audit = AuditEncoder(server, domain, random.getrandbits(63))
        self._messages: list[Message] = []

    def add(self, call: ApiCall, response: Response, *, is_audited: bool) -> None:
        """Queue the response, if the request has a reply subject, and then the advisory."""
        event = call.event
        if event.reply:
            self._messages.append(Message(event.account, event.reply, response.body, headers=response.headers))
        if is_audited:
            advisory = self._audit.encode(
                call.account.name, event.subject, event.headers, event.payload, response.body, time.time_ns()
            )
            self._messages.append(Message(event.account, AUDIT_SUBJECT, advisory))

    def flush(self) -> None:
        """Publish the queued messages."""
        if self._messages:
            self._publisher.publish_all(self._messages)
            self._messages = []
