"""Build the ACCSTATZ response: connection and traffic statistics per account."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from services.shared.engine.views import AccountView
from services.shared.wire.times import rfc3339

OPTION_TYPES: Final = {"accounts": "[]string", "include_unused": "bool"}
"""Request options and their Go types."""


def account_stat(view: AccountView, *, name: str, label: str = "", leafnodes: int = 0) -> dict[str, Any]:
    """Render one account's statistics. `sent` is traffic to its clients; `label` is its display name."""
    traffic = view.traffic
    return {
        "acc": name,
        "name": label or name,
        "conns": view.connections,
        "leafnodes": leafnodes,
        "total_conns": view.connections + leafnodes,
        "num_subscriptions": view.lookups.subscriptions,
        "sent": _data(traffic.out_msgs, traffic.out_bytes),
        "received": _data(traffic.in_msgs, traffic.in_bytes),
        "slow_consumers": view.slow_consumers,
    }


def connections_event(
    view: AccountView, *, name: str, label: str, leafnodes: int, event_id: str, now_ns: int, server: Mapping[str, Any]
) -> dict[str, Any]:
    """Build the account connections advisory."""
    return {
        "type": "io.nats.server.advisory.v1.account_connections",
        "id": event_id,
        "timestamp": rfc3339(now_ns),
        "server": server,
        **account_stat(view, name=name, label=label, leafnodes=leafnodes),
    }


def _data(msgs: int, size: int) -> dict[str, Any]:
    zero = {"msgs": 0, "bytes": 0}
    return {"msgs": msgs, "bytes": size, "gateways": zero, "routes": zero, "leafs": zero}


def accstatz(
    accounts: Iterable[tuple[str, AccountView, int]],
    *,
    label: Callable[[str], str],
    server_id: str,
    now_ns: int,
    unused: bool,
) -> dict[str, Any]:
    """Render (name, view, leafnode count) entries.

    Accounts without connections are included only if `unused` is set.
    """
    return {
        "server_id": server_id,
        "now": rfc3339(now_ns),
        "account_statz": [
            account_stat(view, name=name, label=label(name), leafnodes=leafnodes)
            for name, view, leafnodes in accounts
            if unused or view.connections or leafnodes
        ],
    }
