"""Relay an account's CONNZ and STATZ requests to the other servers, and their responses back to the client."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Final

from natsfleet.router.system.client import SystemClient
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.subjects.tokens import is_valid_literal_subject

if TYPE_CHECKING:
    from natsfleet.shared.system.requests import Requester

RELAY_TAG: Final = (1 << 15) - 2
PENDING_REQUESTS_MAX: Final = 64
"""Limit per account. Responses to older requests are dropped."""


class ReportRelay:
    """Relays requests on the system subjects that nats-server uses, so that nats-server peers respond too."""

    def __init__(self, system_client: SystemClient, *, server_id: str) -> None:
        self._system_client = system_client
        self._server_id = server_id
        self._system: int | None = None
        self._inbox = ""
        self._request_ids = itertools.count()
        self._pending: dict[bytes, Requester] = {}
        self._by_account: dict[str, list[bytes]] = {}

    def enable(self, system: int, *, inbox: str) -> None:
        """Enable relaying on a node with routes or gateways. `system` is the system account's number."""
        self._system, self._inbox = system, f"{inbox}.{self._server_id}"

    def is_from_this_node(self, reply: bytes) -> bool:
        """Return whether a router on this node relayed the request, and so has already responded to it."""
        return reply.startswith(b"$SYS._INBOX.") and self._server_id.encode() in reply.split(b".")

    def send(self, endpoint: str, requester: Requester, body: bytes) -> None:
        """Forward a request to the other servers.

        Client headers are dropped, as they would be attributed to the system account.
        """
        account = requester.account
        # In these subjects PING stands for all accounts.
        if self._system is None or account == "PING" or "." in account or not is_valid_literal_subject(account):
            return
        if not self._pending:
            self._system_client.subscribe(account=self._system, subject=f"{self._inbox}.*", tag=RELAY_TAG)
        reply = f"{self._inbox}.{next(self._request_ids)}".encode()
        self._pending[reply] = requester
        replies = self._by_account.setdefault(account, [])
        replies.append(reply)
        if len(replies) > PENDING_REQUESTS_MAX:
            del self._pending[replies.pop(0)]
        subject = f"$SYS.REQ.ACCOUNT.{account}.{endpoint}".encode()
        self._system_client.publish(account=self._system, subject=subject, reply=reply, body=body)

    def on_response(self, event: Delivery) -> None:
        """Forward a server's response to the requester."""
        if (requester := self._pending.get(event.subject)) is not None and (body := event.payload):
            self._system_client.publish(
                account=requester.number, subject=requester.reply, headers=event.headers, body=body
            )
