"""Per-router counters that are summed across the routers of a node."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from services.shared.engine.views import AccountView, Traffic

_NOT_ADDED: Final = ("now_ns", "subscriptions")
"""Each router already counts the others' interest among its subscriptions."""


class AccountCounters(msgspec.Struct, array_like=True):
    """One router's client counters for one account."""

    connections: int
    traffic: Traffic
    slow_consumers: int


class Counters(msgspec.Struct):
    """One router's counters. `accounts` is keyed by name and omits unused accounts."""

    totals: dict[str, int] = {}
    accounts: dict[str, AccountCounters] = {}

    @classmethod
    def from_engine(cls, totals: Mapping[str, int], accounts: Iterable[tuple[str, AccountView]]) -> Counters:
        """Build the counters from the engine's totals and account views."""
        return cls(
            totals={name: count for name, count in totals.items() if name not in _NOT_ADDED},
            accounts={
                name: AccountCounters(view.connections, view.traffic, view.slow_consumers)
                for name, view in accounts
                if view.connections or any(view.traffic)
            },
        )

    def add_to(self, name: str, view: AccountView) -> AccountView:
        """Return the account view with these counters added."""
        if (extra := self.accounts.get(name)) is None:
            return view
        return replace(
            view,
            connections=view.connections + extra.connections,
            traffic=Traffic(*map(sum, zip(view.traffic, extra.traffic, strict=True))),
            slow_consumers=view.slow_consumers + extra.slow_consumers,
        )
