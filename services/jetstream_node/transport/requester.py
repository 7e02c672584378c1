"""The requests of this role, in any account: to the other nodes, and to the origins of mirrors and sources."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.transport.tags import RESPONSE_TAG
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message, Subscription
from natsfleet.shared.net import requester
from natsfleet.shared.net.replies import collect
from natsfleet.shared.wire.base62 import to_base62

_INBOX_PREFIX: Final = "$JSC.R."
_TOKEN_CHARS: Final = 8
NUID_CHARS: Final = 22
LIVENESS_CHECK_S: Final = 0.2
"""Interval between checks that the remaining responders are still online."""
BUSY: Final = b"busy"
"""A responder sends this while it works on a long request. It restarts the timeout and does not count as a response."""


class Requester:
    """Sends requests through `publish` and collects their responses."""

    def __init__(
        self, store: WorkerClient, *, publish: Callable[[Sequence[Message]], None], use_scopes: bool = False
    ) -> None:
        self.use_scopes = use_scopes
        self._store = store
        self._publish = publish
        self._by_account: dict[int, requester.Requester[Delivery]] = {}
        self._inboxes: set[tuple[int, str]] = set()

    def on_message(self, event: Delivery) -> None:
        """Pass the response in a delivery to the pending request."""
        if (sender := self._by_account.get(event.account)) is not None:
            sender.deliver(event.subject.decode(errors="replace"), event)

    def open_inbox(self, account: int, inbox_prefix: str) -> None:
        """Subscribe to the responses under a prefix."""
        if (account, inbox_prefix) not in self._inboxes:
            self._inboxes.add((account, inbox_prefix))
            self._store.subscribe([Subscription(account, f"{inbox_prefix}*", RESPONSE_TAG)])

    async def request(
        self,
        account: int,
        subject: str,
        body: bytes = b"",
        *,
        count: int = 1,
        timeout_s: float,
        expect_more: Callable[[Sequence[bytes]], bool] = lambda responses: True,
        inbox_prefix: str = _INBOX_PREFIX,
        accepts_busy: bool = False,
    ) -> list[bytes]:
        """Send a request and return up to `count` responses.

        Stop early on timeout, or when `expect_more` returns false.
        """
        responses: list[bytes] = []
        deadline = trio.current_time() + timeout_s
        with self._send(account, subject, b"", body, inbox_prefix) as replies:
            while True:
                with trio.move_on_at(min(deadline, trio.current_time() + LIVENESS_CHECK_S)):
                    while len(responses) < count:
                        if (payload := (await replies.next()).payload) == BUSY and accepts_busy:
                            deadline = trio.current_time() + timeout_s
                        else:
                            responses.append(payload)
                if len(responses) >= count or trio.current_time() >= deadline or not expect_more(responses):
                    break
        return responses

    async def request_message(
        self, account: int, subject: str, body: bytes, *, headers: bytes, timeout_s: float, inbox_scope: str
    ) -> Delivery | None:
        """Send a request and return the first response with its headers, or None on timeout.

        With `use_scopes`, the reply subject contains `inbox_scope`.
        """
        with self._send(account, subject, headers, body, _INBOX_PREFIX, inbox_scope) as replies:
            return next(iter(await collect(replies, timeout_s=timeout_s)), None)

    @contextmanager
    def _send(
        self, account: int, subject: str, headers: bytes, body: bytes, inbox_prefix: str, inbox_scope: str = ""
    ) -> Iterator[requester.Inbox[Delivery]]:
        # The reply subject is random, because a prefix is shared with other nodes or with this node's last run.
        reply, temporary = inbox_prefix + generate_token(), []
        if self.use_scopes and inbox_scope:
            reply = f"{inbox_prefix}{inbox_scope}.{generate_token()}"
            temporary = [Subscription(account, reply, RESPONSE_TAG)]
            self._store.subscribe(temporary)
        else:
            self.open_inbox(account, inbox_prefix)
        try:
            with self._in_account(account).send(subject, body, headers=headers, reply=reply) as replies:
                yield replies
        finally:
            if temporary:
                self._store.unsubscribe(temporary)

    def _in_account(self, account: int) -> requester.Requester[Delivery]:
        if account not in self._by_account:
            publish = partial(self._publish_one, account)
            self._by_account[account] = requester.Requester(publish, prefix=_INBOX_PREFIX, new_event=trio.Event)
        return self._by_account[account]

    def _publish_one(self, account: int, subject: str, body: bytes, *, reply: str, headers: bytes) -> None:
        self._publish([Message(account, subject.encode(), body, reply.encode(), headers)])


def generate_token(length: int = _TOKEN_CHARS) -> str:
    """Return a random subject token."""
    return to_base62(random.randbytes(length))
