"""Takes an account's request for its own connections or statistics to the other servers, and their responses back."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Final

from services.router.own_traffic import OwnTraffic
from services.shared.engine.events import (
    Delivery,
)
from services.shared.subjects.tokens import is_valid_literal_subject

if TYPE_CHECKING:
    from services.shared.member.system_services import Asker

RELAY_TAG: Final = (1 << 15) - 2
OPEN_REQUESTS_MAX: Final = 64
"""Per account. Responses to older requests are dropped."""


class ReportRelay:
    """Uses the same system subjects as nats-server, so that its nodes answer too."""

    def __init__(self, own: OwnTraffic, *, server_id: str) -> None:
        self._own = own
        self._server_id = server_id
        self._system: int | None = None
        self._inbox = ""
        self._numbers = itertools.count()
        self._open: dict[bytes, Asker] = {}
        self._by_account: dict[str, list[bytes]] = {}

    def enable(self, system: int, *, inbox: str) -> None:
        """The node has routes or gateways. `system` is the number of the system account."""
        self._system, self._inbox = system, f"{inbox}.{self._server_id}"

    def is_from_this_node(self, reply: bytes) -> bool:
        """Whether a router of this node relayed a request, and so has answered it already."""
        return reply.startswith(b"$SYS._INBOX.") and self._server_id.encode() in reply.split(b".")

    def send(self, endpoint: str, asker: Asker, body: bytes) -> None:
        """Asks the other servers. The client's headers stay behind: they would count as the system account's."""
        account = asker.account
        # In these subjects PING stands for all accounts.
        if self._system is None or account == "PING" or "." in account or not is_valid_literal_subject(account):
            return
        if not self._open:
            self._own.subscribe(account=self._system, subject=f"{self._inbox}.*", tag=RELAY_TAG)
        reply = f"{self._inbox}.{next(self._numbers)}".encode()
        self._open[reply] = asker
        replies = self._by_account.setdefault(account, [])
        replies.append(reply)
        if len(replies) > OPEN_REQUESTS_MAX:
            del self._open[replies.pop(0)]
        subject = f"$SYS.REQ.ACCOUNT.{account}.{endpoint}".encode()
        self._own.publish(account=self._system, subject=subject, reply=reply, body=body)

    def take(self, event: Delivery) -> None:
        """Passes on a response."""
        if (asker := self._open.get(event.subject)) is not None and (body := event.payload):
            self._own.publish(account=asker.number, subject=asker.reply, headers=event.headers, body=body)
