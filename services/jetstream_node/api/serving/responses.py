"""Sends API responses and their audit advisories."""

from __future__ import annotations

import random
import time

from services.jetstream_node.api.serving.api_call import ApiCall
from services.jetstream_node.api.serving.dispatcher import Response
from services.jetstream_node.transport.publisher import Publisher
from services.jetstream_node.transport.requester import OutboundMessage
from services.shared.engine.api_reads import AUDIT_SUBJECT, AuditEncoder


class ResponseSender:
    """Collects messages until `flush`, because waking the forwarding thread costs more than a cheap request."""

    def __init__(self, publisher: Publisher, *, server: str, domain: str) -> None:
        self._publisher = publisher
        self._audit = AuditEncoder(server, domain, random.getrandbits(63))
        self._messages: list[OutboundMessage] = []

    def add(self, call: ApiCall, response: Response, *, is_audited: bool) -> None:
        """Queue the response, if the request has a reply subject, and then the advisory."""
        event, headers = call.event, response.headers
        if event.reply:
            self._messages.append((event.account, event.reply, b"", len(headers), headers + response.body))
        if is_audited:
            request = event.subject, event.headers, event.payload
            advisory = self._audit.encode(call.account.name, request, response.body, time.time_ns())
            self._messages.append((event.account, AUDIT_SUBJECT, b"", 0, advisory))

    def flush(self) -> None:
        """Publish the queued messages."""
        if self._messages:
            self._publisher.publish_all(self._messages)
            self._messages = []
