"""Sends API responses and their audit advisories."""

from __future__ import annotations

import time

from services.jetstream_node.api.api_call import ApiCall
from services.jetstream_node.api.dispatcher import Response
from services.jetstream_node.api.request_info import parse_client
from services.jetstream_node.streams.advisories import audit
from services.jetstream_node.transport.publisher import Publisher
from services.jetstream_node.transport.requester import NUID_CHARS, OutboundMessage, generate_token
from services.shared.wire.times import rfc3339


class ResponseSender:
    """Collects messages until `flush`, because waking the forwarding thread costs more than a cheap request."""

    def __init__(self, publisher: Publisher, *, server: str, domain: str) -> None:
        self._publisher = publisher
        self._server = server
        self._domain = domain
        self._messages: list[OutboundMessage] = []

    def add(self, call: ApiCall, response: Response, *, is_audited: bool) -> None:
        """Queue the response, if the request has a reply subject, and then the advisory."""
        event, headers = call.event, response.headers
        if event.reply:
            self._messages.append((event.account, event.reply, b"", len(headers), headers + response.body))
        if is_audited:
            advisory = audit(
                server=self._server,
                client=parse_client(event.headers, account=call.account.name),
                subject=event.subject.decode(errors="replace"),
                request=event.payload,
                response=response.body,
            )
            body = advisory.encode(
                advisory_id=generate_token(NUID_CHARS), timestamp=rfc3339(time.time_ns()), domain=self._domain
            )
            self._messages.append((event.account, advisory.subject.encode(), b"", 0, body))

    def flush(self) -> None:
        """Publish the queued messages."""
        if self._messages:
            self._publisher.publish_all(self._messages)
            self._messages = []
