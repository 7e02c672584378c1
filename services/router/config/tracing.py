"""Install what the engine needs for account message traces and for the identity of publishers and API clients."""

from __future__ import annotations

from collections.abc import Mapping

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.auth.stamp import encode_account
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.config.options.accounts import AccountTrace
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.rule_specs import StampedAccount, TraceDestination


def traces_by_account(options: Options) -> Mapping[str, AccountTrace]:
    """Return the trace settings of the accounts that have a destination."""
    return {account.name: account.trace for account in options.accounts if account.trace is not None}


def install_tracing(
    engine: ForwardingEngine, numbers: AccountNumbers, config: RouterConfig, *, before: Mapping[str, AccountTrace]
) -> None:
    """Install the node's names, the accounts that restrict reads or stamp, and the trace destinations that changed.

    The accounts must already be installed.
    """
    system = config.directory.system_account
    engine.set_local_server(
        name=config.server_name,
        cluster=config.templates[ListenerKind.CLIENT].cluster,
        system_account=None if system is None else numbers.number(system),
    )
    engine.set_restricted_accounts([numbers.number(name) for name in config.restricted_accounts])
    engine.set_stamped_accounts(
        [StampedAccount(numbers.number(name), encode_account(name)) for name in config.stamped_accounts]
    )
    for name in before.keys() | config.traces.keys():
        if (trace := config.traces.get(name)) != before.get(name):
            destination = None if trace is None else TraceDestination(trace.destination.encode(), trace.sampling)
            engine.set_trace_destination(numbers.number(name), destination)
