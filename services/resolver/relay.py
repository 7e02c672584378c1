"""Send account JWTs to the router and JetStream roles when the resolver is started separately.

The relay has its own link because the main link is not read while an update is being applied. The receiving side is
`AccountRelay`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec
import trio

from natsfleet.resolver.link import RouterLink
from natsfleet.shared.net.requester import Requester
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE, ROUTER_ROLE
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.wire import internal_subjects as subjects
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

ACK_TIMEOUT_S: Final = 5.0


class Relay:
    """`on_lookup` receives an account that a client is waiting for; `on_sync` receives the accounts a role has loaded."""

    def __init__(
        self, dialer: LinkDialer, *, on_lookup: Callable[[str], None], on_sync: Callable[[list[str]], None]
    ) -> None:
        subscriptions = (subjects.ACCOUNT_LOOKUP, subjects.ACCOUNTS_SYNC, f"{subjects.ACCOUNTS_ACK}.*")
        self._link = RouterLink(dialer, [(subject, "") for subject in subscriptions], on_connect=self.announce)
        self._on_lookup = on_lookup
        self._on_sync = on_sync
        self._requester = Requester[Message](
            self._link.publish, prefix=f"{subjects.ACCOUNTS_ACK}.", new_event=trio.Event
        )

    async def run(self) -> None:
        """Serve until cancelled."""
        await self._link.run(self._on_messages)

    def announce(self) -> None:
        """Prompt the other roles to request the current JWTs."""
        self._link.publish(subjects.RESOLVER_UP, b"")

    def lookup_done(self, account: str) -> None:
        """Signal that a lookup has finished. Push the account first if it was found."""
        self._link.publish(subjects.ACCOUNT_LOOKUP_DONE, account.encode())

    async def push(self, tokens: Mapping[str, str]) -> str:
        """Apply JWTs in the running roles and return any error message. Calls must not overlap."""
        # The router comes last: once it admits an account's clients, JetStream must be ready for them.
        errors = [await self._push_to(role, tokens) for role in (JETSTREAM_ROLE, ROUTER_ROLE)]
        return "; ".join(filter(None, errors))

    async def _push_to(self, role: str, tokens: Mapping[str, str]) -> str:
        body = msgspec.json.encode(tokens)
        with self._requester.send(subjects.account_updates(role), body) as acks, trio.move_on_after(ACK_TIMEOUT_S):
            # "No responders" counts as success: that role synchronizes when it starts.
            return (await acks.next()).payload.decode(errors="replace")
        return f"the {role} did not acknowledge within {ACK_TIMEOUT_S:g} s"

    async def _on_messages(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if message.subject == subjects.ACCOUNT_LOOKUP:
                self._on_lookup(message.payload.decode(errors="replace"))
            elif message.subject == subjects.ACCOUNTS_SYNC:
                self._synchronize(message.payload)
            else:
                self._requester.deliver(message.subject, message)

    def _synchronize(self, request: bytes) -> None:
        try:
            accounts = decode_json(request, list[str])
        except InvalidJsonError:
            return  # malformed request
        self._on_sync(accounts)
