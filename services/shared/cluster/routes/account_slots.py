"""Registers accounts and their pool slots with the engine.

Role links and leafnode connections need that too, so this module imports none of the code that runs routes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.cluster.routes.pool import PoolConfig
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.wire.lines import escape_argument


def build_pool_config(
    cluster: ClusterOptions | None, accounts: Collection[str], system_account: str | None
) -> PoolConfig:
    """Build the pool configuration. With pooling, the system account always has a dedicated route.

    Without a cluster there are only leafnode connections, which are not pooled.
    """
    if cluster is None or cluster.pool_size < 0:
        return PoolConfig(accounts=frozenset(accounts))
    system = (system_account,) if system_account is not None else ()
    pinned = dict.fromkeys(name for name in (*cluster.accounts, *system) if name in accounts)
    return PoolConfig(
        size=cluster.pool_size, pinned=pinned.keys(), accounts=frozenset(accounts), system_account=system_account
    )


def register_accounts(
    engine: ForwardingEngine,
    pool_config: PoolConfig,
    accounts: Iterable[str],
    system_account: str | None,
    numbers: AccountNumbers,
) -> None:
    """Register account names and pool slots with the engine."""
    for name in accounts:
        engine.register_account(
            numbers.number(name), escape_argument(name), system=name == system_account, slot=pool_config.slot_of(name)
        )
