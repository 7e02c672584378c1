"""The counters of one router, in the form in which the routers of a node add them up."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from services.shared.engine.views import AccountView, Traffic

_NOT_ADDED: Final = ("now_ns", "subscriptions")
"""Each router already counts the others' interest among its subscriptions."""


class AccountCounters(msgspec.Struct, array_like=True):
    """The clients of one account in one router."""

    connections: int
    traffic: Traffic
    slow_consumers: int


class Counters(msgspec.Struct):
    """`accounts` is by name and leaves out those that were never used."""

    totals: dict[str, int] = {}
    accounts: dict[str, AccountCounters] = {}

    @classmethod
    def of(cls, totals: Mapping[str, int], accounts: Iterable[tuple[str, AccountView]]) -> Counters:
        """From what a router's engine reports."""
        return cls(
            totals={name: count for name, count in totals.items() if name not in _NOT_ADDED},
            accounts={
                name: AccountCounters(view.connections, view.traffic, view.slow_consumers)
                for name, view in accounts
                if view.connections or any(view.traffic)
            },
        )

    def added_to(self, name: str, view: AccountView) -> AccountView:
        """An account's view with these counters added."""
        if (more := self.accounts.get(name)) is None:
            return view
        return replace(
            view,
            connections=view.connections + more.connections,
            traffic=Traffic(*map(sum, zip(view.traffic, more.traffic, strict=True))),
            slow_consumers=view.slow_consumers + more.slow_consumers,
        )

    def changed_accounts(self, before: Counters) -> list[str]:
        """The accounts whose number of connections differs."""
        names = self.accounts.keys() | before.accounts.keys()
        return [name for name in names if self._connections(name) != before._connections(name)]

    def _connections(self, name: str) -> int:
        return self.accounts[name].connections if name in self.accounts else 0
