"""Sends account JWTs to the router and the jetstream_node when the resolver was started separately.

It has a link of its own, since the resolver's main link is not read while an update takes effect. The receiving side is
`services.shared.member.account_relay`.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec
import trio

from services.resolver.deliveries import Delivery
from services.resolver.link_loop import Link
from services.shared.runtime.link_dialer import LinkDialer
from services.shared.runtime.role_plan import JETSTREAM_ROLE, ROUTER_ROLE
from services.shared.wire import internal_subjects as subjects

ACK_TIMEOUT_S: Final = 5.0


class Relay:
    """`on_lookup` gets an account that a client waits for, `on_sync` the accounts that a role has."""

    def __init__(
        self, dialer: LinkDialer, *, on_lookup: Callable[[str], None], on_sync: Callable[[list[str]], None]
    ) -> None:
        wanted = (subjects.ACCOUNT_LOOKUP, subjects.ACCOUNTS_SYNC, f"{subjects.ACCOUNTS_ACK}.*")
        self._link = Link(dialer, [(subject, "") for subject in wanted], on_connect=self.announce)
        self._on_lookup = on_lookup
        self._on_sync = on_sync
        self._numbers = itertools.count()
        self._awaited = ""
        self._acked = trio.Event()
        self._error = ""

    async def run(self) -> None:
        """Serves until cancelled."""
        await self._link.run(self._take)

    def announce(self) -> None:
        """Makes the other roles ask for the current JWTs."""
        self._link.publish(subjects.RESOLVER_UP, b"")

    def lookup_done(self, account: str) -> None:
        """Ends a lookup. If the account was found, it has been pushed before."""
        self._link.publish(subjects.ACCOUNT_LOOKUP_DONE, account.encode())

    async def push(self, tokens: Mapping[str, str]) -> str:
        """Applies JWTs in the roles that are running, one call at a time. Returns what went wrong, if anything."""
        errors = []
        # The router comes last: once it admits an account's clients, JetStream must be ready for them.
        for role in (JETSTREAM_ROLE, ROUTER_ROLE):
            self._awaited, self._acked = f"{subjects.ACCOUNTS_ACK}.{next(self._numbers)}", trio.Event()
            self._error = f"the {role} did not acknowledge within {ACK_TIMEOUT_S:g} s"
            self._link.publish(subjects.account_updates(role), msgspec.json.encode(tokens), reply=self._awaited)
            with trio.move_on_after(ACK_TIMEOUT_S):
                await self._acked.wait()
            errors.append(self._error)
        return "; ".join(filter(None, errors))

    async def _take(self, deliveries: Sequence[Delivery]) -> None:
        for delivery in deliveries:
            if delivery.subject == subjects.ACCOUNT_LOOKUP:
                self._on_lookup(delivery.body.decode(errors="replace"))
            elif delivery.subject == subjects.ACCOUNTS_SYNC:
                self._on_sync(msgspec.json.decode(delivery.body, type=list[str]))
            elif delivery.subject == self._awaited:
                # "No responders" counts as success: that role synchronizes when it starts.
                self._error = delivery.body.decode(errors="replace")
                self._acked.set()
