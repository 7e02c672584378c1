"""The counters that a node's routers exchange and add up."""

from __future__ import annotations

import operator
from collections.abc import Iterable
from typing import TypeVar, cast

import msgspec
from msgspec import Struct
from msgspec.structs import astuple, replace

from natsfleet.shared.engine.views import AccountView, ServerTraffic, Totals, Traffic
from natsfleet.shared.system.reports import Harm, LoginFailures

T = TypeVar("T")


def add_counters(left: T, right: T) -> T:
    """Add two numbers, or two structs or tuples of them field by field."""
    if isinstance(left, Struct) and isinstance(right, Struct):
        return type(left)(*map(add_counters, astuple(left), astuple(right)))
    if isinstance(left, tuple) and isinstance(right, tuple):
        return cast("T", tuple(map(add_counters, left, right)))
    return cast("T", operator.add(left, right))


class AccountCounters(msgspec.Struct, array_like=True):
    """One router's client counters for one account."""

    connections: int
    traffic: Traffic
    slow_consumers: int
    servers: ServerTraffic = ServerTraffic()
    rate_wait_ns: int = 0


class Counters(msgspec.Struct):
    """One router's counters. `accounts` is keyed by name and omits unused accounts."""

    totals: Totals = Totals()
    accounts: dict[str, AccountCounters] = {}
    logins: LoginFailures = LoginFailures()
    harms: list[Harm] = []

    @classmethod
    def from_engine(
        cls, totals: Totals, accounts: Iterable[tuple[str, AccountView]], logins: LoginFailures, harms: list[Harm]
    ) -> Counters:
        """Build the counters from the engine's totals and account views."""
        return cls(
            logins=logins,
            harms=harms,
            totals=replace(totals, subs=0),  # Each router already counts the others' interest among its subscriptions.
            accounts={
                name: AccountCounters(
                    view.connections, view.traffic, view.slow_consumers, view.servers, view.rate_wait_ns
                )
                for name, view in accounts
                if view.connections or view.traffic != Traffic()
            },
        )

    def add_to(self, name: str, view: AccountView) -> AccountView:
        """Return the account view with these counters added."""
        if (extra := self.accounts.get(name)) is None:
            return view
        return replace(
            view,
            connections=view.connections + extra.connections,
            traffic=add_counters(view.traffic, extra.traffic),
            slow_consumers=view.slow_consumers + extra.slow_consumers,
            servers=add_counters(view.servers, extra.servers),
            rate_wait_ns=view.rate_wait_ns + extra.rate_wait_ns,
        )
