"""Build the ACCSTATZ response: connection and traffic statistics per account."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.engine.views import AccountView
from natsfleet.shared.process.steps import Steps, map_in_steps
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.system.server_info import ServerBlock
from natsfleet.shared.wire.times import rfc3339


class AccountStatzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "AccountStatzEventOptions"

    accounts: tuple[str, ...] = ()
    include_unused: bool = False


class Volume(Struct, frozen=True):
    msgs: int
    bytes: int


class AccountVolume(Volume, frozen=True):
    """All of an account's traffic in one direction, and the parts of it that other servers account for."""

    gateways: Volume
    routes: Volume
    leafs: Volume


class AccountStat(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`sent` is the traffic to the account's connections. The first four fields make it an advisory."""

    type: str = ""
    id: str = ""
    timestamp: str = ""
    server: ServerBlock | None = None
    acc: str
    name: str
    conns: int
    leafnodes: int
    total_conns: int
    num_subscriptions: int
    sent: AccountVolume
    received: AccountVolume
    slow_consumers: int
    rate_wait_ns: int = 0


class AccountStatz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    now: str
    account_statz: list[AccountStat]


def account_stat(view: AccountView, *, name: str, label: str = "", leafnodes: int = 0) -> AccountStat:
    """Render one account's statistics. `label` is its display name."""
    parts = (view.traffic, view.servers.gateways, view.servers.routes, view.servers.leafnodes)
    sent, *sent_to = (Volume(each.out_msgs, each.out_bytes) for each in parts)
    received, *received_from = (Volume(each.in_msgs, each.in_bytes) for each in parts)
    return AccountStat(
        acc=name,
        name=label or name,
        conns=view.connections,
        leafnodes=leafnodes,
        total_conns=view.connections + leafnodes,
        num_subscriptions=view.sublist.subscriptions,
        sent=AccountVolume(sent.msgs, sent.bytes, *sent_to),
        received=AccountVolume(received.msgs, received.bytes, *received_from),
        slow_consumers=view.slow_consumers,
        rate_wait_ns=view.rate_wait_ns,
    )


def connections_event(
    view: AccountView, *, name: str, label: str, leafnodes: int, event_id: str, now_ns: int, server: ServerBlock
) -> AccountStat:
    """Build the account connections advisory."""
    stat = account_stat(view, name=name, label=label, leafnodes=leafnodes)
    return replace(
        stat,
        type="io.nats.server.advisory.v1.account_connections",
        id=event_id,
        timestamp=rfc3339(now_ns),
        server=server,
    )


def accstatz(
    accounts: Iterable[tuple[str, AccountView, int]],
    *,
    label: Callable[[str], str],
    server_id: str,
    now_ns: int,
    unused: bool,
) -> Steps[AccountStatz]:
    """Render (name, view, leafnode count) entries.

    Accounts without connections are included only if `unused` is set.
    """
    listed = [(name, view, leafnodes) for name, view, leafnodes in accounts if unused or view.connections or leafnodes]

    def render(entry: tuple[str, AccountView, int]) -> AccountStat:
        name, view, leafnodes = entry
        return account_stat(view, name=name, label=label(name), leafnodes=leafnodes)

    return AccountStatz(
        server_id=server_id, now=rfc3339(now_ns), account_statz=(yield from map_in_steps(render, listed))
    )
