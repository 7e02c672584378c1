"""Request/reply messaging through the engine."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import trio

from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.transport.tags import RESPONSE_TAG
from services.shared.engine.events import Delivery

_INBOX_PREFIX: Final = "$JSC.R."
_ALPHABET: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_TOKEN_CHARS: Final = 8
NUID_CHARS: Final = 22
LIVENESS_CHECK_S: Final = 0.2
"""Interval between checks that the remaining responders are still online."""


OutboundMessage: TypeAlias = tuple[int, bytes, bytes, int, bytes]
"""Account, subject, reply subject, header length and message bytes."""


class Requester:
    """Sends requests through `publish` and collects their responses."""

    def __init__(self, store: StreamStore, *, publish: Callable[[Sequence[OutboundMessage]], None]) -> None:
        self._store = store
        self._publish = publish
        self._pending: dict[str, trio.MemorySendChannel[bytes]] = {}
        self._inboxes: set[tuple[int, str]] = set()

    def on_message(self, event: Delivery) -> None:
        """Pass the response in a delivery to the pending request."""
        channel = self._pending.get(event.subject.decode(errors="replace"))
        if channel is not None:
            channel.send_nowait(event.payload)

    async def request(
        self,
        account: int,
        subject: str,
        body: bytes = b"",
        *,
        headers: bytes = b"",
        count: int = 1,
        timeout_s: float,
        expect_more: Callable[[Sequence[bytes]], bool] = lambda responses: True,
        inbox_prefix: str = _INBOX_PREFIX,
    ) -> list[bytes]:
        """Send a request and return up to `count` responses.

        Stop early on timeout, or when `expect_more` returns false.
        """
        if (account, inbox_prefix) not in self._inboxes:
            self._inboxes.add((account, inbox_prefix))
            self._store.subscribe([(account, f"{inbox_prefix}*", "", RESPONSE_TAG)])
        reply = inbox_prefix + generate_token()
        sender, receiver = trio.open_memory_channel[bytes](float("inf"))
        self._pending[reply] = sender
        responses: list[bytes] = []
        try:
            self._publish([(account, subject.encode(), reply.encode(), len(headers), headers + body)])
            with trio.move_on_after(timeout_s):
                while len(responses) < count:
                    with trio.move_on_after(LIVENESS_CHECK_S) as scope:
                        responses.append(await receiver.receive())
                    if scope.cancelled_caught and not expect_more(responses):
                        break
        finally:
            del self._pending[reply]
        return responses


def generate_token(length: int = _TOKEN_CHARS) -> str:
    """Return a random subject token."""
    return "".join(random.choices(_ALPHABET, k=length))
