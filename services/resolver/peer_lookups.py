"""Look up accounts that are not stored locally on other servers' resolvers."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Final

import trio

from services.resolver.lookups import FetchError
from services.resolver.parser import Message
from services.shared.files.jwt_store import decode_jwt

NOT_FOUND_GRACE_S: Final = 0.5
"""How long to wait for other servers after the first "not found" response."""


class _Lookup:
    __slots__ = ("has_response", "is_done", "token")

    def __init__(self) -> None:
        self.token = ""
        self.has_response = trio.Event()
        self.is_done = trio.Event()


class PeerLookups:
    """Pending lookups. `publish` sends a request with a reply subject under `inbox`."""

    def __init__(self, inbox: str, publish: Callable[[str, str], None]) -> None:
        self._inbox = inbox
        self._publish = publish
        self._request_ids = itertools.count(1)
        self._pending: dict[str, _Lookup] = {}

    async def find(self, account: str, *, timeout_s: float) -> str:
        """Return an account's JWT. Raise FetchError if no server has it."""
        reply, lookup = f"{self._inbox}.{next(self._request_ids)}", _Lookup()
        self._pending[reply] = lookup
        self._publish(f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.LOOKUP", reply)
        try:
            with trio.move_on_after(timeout_s):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._stop_waiting, lookup)
                    await lookup.is_done.wait()
                    nursery.cancel_scope.cancel()
        finally:
            del self._pending[reply]
        if not lookup.token:
            reason = "account jwt not found" if lookup.has_response.is_set() else "fetching jwt timed out"
            raise FetchError(f"{reason}: {account}")
        return lookup.token

    async def _stop_waiting(self, lookup: _Lookup) -> None:
        await lookup.has_response.wait()
        await trio.sleep(NOT_FOUND_GRACE_S)
        lookup.is_done.set()

    def on_message(self, message: Message) -> bool:
        """Handle a lookup response. Return False for any other message."""
        if not message.subject.startswith(f"{self._inbox}."):
            return False
        lookup = self._pending.get(message.subject)
        if lookup is None:
            return True
        if message.body:
            lookup.token = decode_jwt(message.body)
        if message.body or message.headers:  # headers only: no responders
            lookup.is_done.set()
        lookup.has_response.set()
        return True
