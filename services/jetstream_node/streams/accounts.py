"""The configured accounts and their JetStream limits."""

from __future__ import annotations

from collections.abc import Iterable

from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.validation import REPLICAS_MAX
from natsfleet.shared.accounts.registry import AccountNumbers, jetstream_limits_by_account, system_account
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import SetLimits, StorageLimits
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.subjects.transform import local_filter
from natsfleet.shared.telemetry.log import About, Logger


def update_accounts(accounts: dict[int, Account], options: Options, numbers: AccountNumbers) -> None:
    """Add new accounts and update the limits of the others that `options` has."""
    system = system_account(options)
    for name, limits in jetstream_limits_by_account(options).items():
        account_id = numbers.number(name)
        if account_id in accounts:
            accounts[account_id].limits = limits
            accounts[account_id].is_removed = False
        else:
            accounts[account_id] = Account(name, account_id, is_system=name == system, limits=limits)
    for each in options.accounts:
        account = accounts[numbers.number(each.name)]
        account.expires_s = each.claims.expires_s if each.claims else 0
        imported = [] if account.limits or account.is_system else [local_filter(one.to) for one in each.service_imports]
        # With an empty default domain, or this node's own, a leafnode answers the account. This node must stay silent.
        if not account.limits and options.default_js_domain.get(each.name) in ("", options.js_domain.name):
            imported.append("$JS.>")
        account.imported_api = tuple(subject for subject in imported if overlap(subject, "$JS.>"))


def remove_accounts(accounts: Iterable[Account]) -> None:
    """Stop serving the API and the streams of these accounts, as a node that starts without them would."""
    for account in accounts:
        account.is_removed = True
        account.limits = None


def apply_account_limits(accounts: Iterable[Account], worker: StreamWorker) -> None:
    """Pass the storage limits to the stream worker, which enforces them on each publish."""
    for account in accounts:
        if (limits := account.limits) is not None:
            returning_bytes = sum(replicas * size for replicas, size in account.returning_bytes.items())
            file_bytes = _lower_limit(limits.max_file_bytes, returning_bytes)
            worker.operate(limit_storage(account.number, limits.max_memory_bytes, file_bytes))
            for tier in range(1, REPLICAS_MAX + 1):
                allowed = account.limits_for(tier)
                memory_bytes, file_bytes = (allowed.max_memory_bytes, allowed.max_file_bytes) if allowed else (0, 0)
                file_bytes = _lower_limit(file_bytes, account.returning_bytes.get(tier, 0))
                worker.operate(limit_storage(account.number, memory_bytes, file_bytes, tier=tier))


def limit_node_storage(settings: NodeSettings) -> SetLimits:
    """Build the operation that sets the node's own limits."""
    return limit_storage(None, settings.memory_bytes, _lower_limit(settings.file_bytes, settings.returning_bytes))


def _lower_limit(limit: int, reserved_bytes: int) -> int:
    """A positive limit stays positive, because the worker reports the sizes only of accounts that have one."""
    if limit <= 0:
        return limit
    return max(limit - reserved_bytes, 1)


def limit_storage(account: int | None, memory_bytes: int, file_bytes: int, *, tier: int = 0) -> SetLimits:
    """Build the operation that limits an account, or the node if `account` is None. A negative limit means none."""
    memory, file = (None if limit < 0 else limit for limit in (memory_bytes, file_bytes))
    return SetLimits(account, StorageLimits(memory, file, tier))


class AccountWarnings:
    """Warns once about each kind of account setting that does not have the effect that its author may expect."""

    def __init__(self, log: Logger, settings: NodeSettings) -> None:
        self._log = log
        self._settings = settings
        self._has_logged_traffic = False
        self._oversized: set[str] = set()

    def check(self, accounts: Iterable[AccountOptions]) -> None:
        for account in accounts:
            self._check_limits(account)
            if account.claims and account.claims.owns_cluster_traffic and not self._has_logged_traffic:
                self._has_logged_traffic = True
                self._log.warn(
                    f'Claim "cluster_traffic" of account [{account.name}] and any other has no effect: '
                    "all Raft groups share the system account's route"
                )

    def _check_limits(self, account: AccountOptions) -> None:
        """In a cluster, an account's limits cover several nodes."""
        limits, node = account.jetstream, self._settings
        if limits is None or not node.standalone or account.name in self._oversized:
            return
        for each in (limits, *(tier.limits for tier in limits.tiers)):
            for kind, wanted, available in (
                ("memory", each.max_memory_bytes, node.memory_bytes),
                ("storage", each.max_file_bytes, node.file_bytes),
            ):
                if wanted > available:
                    self._oversized.add(account.name)
                    self._log.warn(
                        f"JetStream {kind} limit of account [{account.name}] is {wanted} bytes, "
                        f"but the server's limit of {available} bytes applies first",
                        About(account.name),
                    )
