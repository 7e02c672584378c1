"""The configured accounts and their JetStream limits."""

from __future__ import annotations

from collections.abc import Iterable

from services.jetstream_node.streams.registry import Account
from services.jetstream_node.streams.validation import REPLICAS_MAX
from services.shared.accounts.registry import AccountNumbers, jetstream_limits_by_account, system_account
from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.node import Options
from services.shared.engine.native import StreamWorker
from services.shared.engine.operations import SetLimits, StorageLimits
from services.shared.telemetry.log import Logger


def update_accounts(accounts: dict[int, Account], options: Options, numbers: AccountNumbers) -> None:
    """Add new accounts and update the limits of the others. An account that is no longer configured is kept."""
    system = system_account(options)
    for name, limits in jetstream_limits_by_account(options).items():
        account_id = numbers.number(name)
        if account_id in accounts:
            accounts[account_id].limits = limits
        else:
            accounts[account_id] = Account(name, account_id, is_system=name == system, limits=limits)


def apply_account_limits(accounts: Iterable[Account], worker: StreamWorker) -> None:
    """Pass the storage limits to the stream worker, which enforces them on each publish."""
    for account in accounts:
        if (limits := account.limits) is not None:
            worker.operate(limit_storage(account.number, limits.max_memory_bytes, limits.max_file_bytes))
            for tier in range(1, REPLICAS_MAX + 1):
                allowed = account.limits_for(tier)
                memory_bytes, file_bytes = (allowed.max_memory_bytes, allowed.max_file_bytes) if allowed else (0, 0)
                worker.operate(limit_storage(account.number, memory_bytes, file_bytes, tier=tier))


def limit_storage(account: int | None, memory_bytes: int, file_bytes: int, *, tier: int = 0) -> SetLimits:
    """Build the operation that limits an account, or the node if `account` is None. A negative limit means none."""
    memory, file = (None if limit < 0 else limit for limit in (memory_bytes, file_bytes))
    return SetLimits(account, StorageLimits(memory, file, tier))


class ClusterTrafficWarning:
    """Warns once that `cluster_traffic: owner` in an account JWT has no effect."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._is_logged = False

    def check(self, accounts: Iterable[AccountOptions]) -> None:
        name = next((item.name for item in accounts if item.claims and item.claims.owns_cluster_traffic), "")
        if name and not self._is_logged:
            self._is_logged = True
            self._log.warn(
                f'Claim "cluster_traffic" of account [{name}] and any other has no effect: '
                "all Raft groups share the system account's route"
            )
