"""Look up accounts that are not stored locally on other servers' resolvers."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

import trio

from services.resolver.lookups import FetchError
from services.shared.files.jwt_store import decode_jwt
from services.shared.net.replies import PendingRequests
from services.shared.wire.client_protocol import Message

NOT_FOUND_GRACE_S: Final = 0.5
"""How long to wait for other servers after the first "not found" response."""


class PeerLookups:
    """Pending lookups. `publish` sends a request with a reply subject under `inbox`."""

    def __init__(self, inbox: str, publish: Callable[[str, str], None]) -> None:
        self._inbox = inbox
        self._publish = publish
        self._request_ids = itertools.count(1)
        self._pending = PendingRequests[Message]()

    async def find(self, account: str, *, timeout_s: float) -> str:
        """Return an account's JWT. Raise FetchError if no server has it."""
        reply, reason = f"{self._inbox}.{next(self._request_ids)}", "fetching jwt timed out"
        with self._pending.expect(reply) as replies, trio.move_on_after(timeout_s) as waiting:
            self._publish(f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.LOOKUP", reply)
            while True:
                response = await replies.next()
                reason = "account jwt not found"
                if response.payload and (token := decode_jwt(response.payload)):
                    return token
                if response.payload or response.headers:  # headers only: no responders
                    break
                waiting.deadline = min(waiting.deadline, trio.current_time() + NOT_FOUND_GRACE_S)
        raise FetchError(f"{reason}: {account}")

    def on_message(self, message: Message) -> bool:
        """Handle a lookup response. Return False for any other message."""
        self._pending.deliver(message.subject, message)
        return message.subject.startswith(f"{self._inbox}.")
