"""Keeps publishes from taking the room of the messages that come back after a tier is turned off."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from natsfleet.jetstream_node.cluster.usage_exchange import UsageExchange
from natsfleet.jetstream_node.streams.accounts import apply_account_limits, limit_node_storage
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.queries import TierView


class RecallReservations:
    """Lowers the worker's limits by what the local replicas have yet to fetch, and tells the other nodes."""

    def __init__(self, registry: Registry, settings: NodeSettings, worker: StreamWorker, usage: UsageExchange) -> None:
        self._registry = registry
        self._settings = settings
        self._worker = worker
        self._usage = usage
        self._by_group: dict[int, int] = {}
        self._by_account: Mapping[Account, Counter[int]] = {}

    def update(self, views: Mapping[int, TierView]) -> bool:
        """Return whether a reservation has changed. The assignment decides, because a replica learns of it later."""
        by_group = dict[int, int]()
        by_account = defaultdict[Account, Counter[int]](Counter)
        for group, view in views.items():
            if not view.tiered_bytes or group not in self._registry.by_group:
                continue
            account, stream = self._registry.by_group[group]
            if not stream.config.storage_tier:
                by_group[group] = view.tiered_bytes
                by_account[account][stream.config.num_replicas] += view.tiered_bytes
        if by_group == self._by_group and by_account == self._by_account:
            return False
        accounts = list({**self._by_account, **by_account})
        self._by_group = by_group
        self._by_account = by_account
        for account in accounts:
            account.returning_bytes = dict(by_account.get(account, {}))
        apply_account_limits(accounts, self._worker)
        self._settings.returning_bytes = sum(by_group.values())
        self._worker.operate(limit_node_storage(self._settings))
        self._usage.set_returning(by_group)
        return True
