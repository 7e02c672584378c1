"""Has accounts come into force in all roles of the node (ADR-0026).

Promise: when `put` returns they are, or it says why not. What comes while others are under way goes together after them.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Collection, Mapping

import trio

from services.shared.config.accounts_in_force import outline
from services.shared.config.options.node import Options
from services.shared.runtime.control import PutInForce, ReloadOutcome


class _Batch:
    __slots__ = ("fault", "is_over", "tokens")

    def __init__(self) -> None:
        self.tokens: dict[str, str] = {}
        self.is_over = False
        self.fault = ""


class Enforcement:
    """`send` tells the supervisor; `relay` tells the roles that have other supervisors, if there are any."""

    def __init__(self, send: Callable[[PutInForce], None], options: Options) -> None:
        self._send = send
        self.relay: Callable[[Mapping[str, str]], Awaitable[str]] | None = None
        self._asked = itertools.count(1)
        self._turn = trio.Lock()
        self._next = _Batch()
        self._answered = trio.Event()
        self._fault = ""
        self.follow(options)

    def follow(self, options: Options) -> None:
        """These options are in force."""
        claims = {account.name: account.claims for account in options.accounts if account.claims is not None}
        claimed = [claims.jwt for claims in claims.values()]
        self._tokens = {name: each.jwt for name, each in claims.items() if each.jwt}
        self.accounts = frozenset(name for name in claims if claims[name].jwt)
        """The accounts that are in force."""
        remotes = () if options.leafnodes is None else options.leafnodes.remotes
        imported = {name for token in claimed for name in outline(token).imports_from}
        self.awaited = (imported | claims.keys()).union(remote.account for remote in remotes) - self.accounts
        """Those that are not, but will be as soon as they are known: the system account, those that others import from, and
        those that a hub is to have."""

    async def put(self, tokens: Mapping[str, str]) -> str:
        """Puts the accounts of these JWTs in force, and takes away those without one; what went wrong, if anything."""
        batch = self._next
        batch.tokens |= tokens
        async with self._turn:
            if not batch.is_over:
                self._next = _Batch()
                self._answered = trio.Event()
                self._send(PutInForce(ask_id=next(self._asked), tokens=batch.tokens))
                await self._answered.wait()
                batch.is_over, batch.fault = True, self._fault
                if self.relay is not None and not batch.fault:
                    batch.fault = await self.relay(batch.tokens)
        return batch.fault

    async def synchronize(self, removable: Collection[str]) -> str:
        """Relays every JWT that is in force, and the removal of those of `removable` that are not."""
        async with self._turn:
            return await self.relay(dict.fromkeys(removable, "") | self._tokens) if self.relay is not None else ""

    def settled(self, outcome: ReloadOutcome) -> None:
        """The supervisor has answered."""
        self._fault = outcome.error
        self._answered.set()
