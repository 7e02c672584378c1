"""Finds the accounts that may upload no more, from the catalogs of the local replicas and the sizes that peers report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from natsfleet.jetstream_node.rpc.messages import TierReplicas
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.streams.tier_rules import find_tiered_limit, has_tier
from natsfleet.shared.engine.queries import TierView
from natsfleet.shared.system.reports import LimitUse

NEAR_SHARE: Final = 0.9


class TierUsage:
    """The size of a stream whose nodes do not answer keeps counting.

    `obstacles` says for each account that may not upload, by its number, why it may not.
    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._remote_bytes: dict[int, int] = {}
        self.obstacles: dict[int, str] = {}
        self.near_limits: list[LimitUse] = []

    def list_remote_groups(self, views: Mapping[int, TierView]) -> list[int]:
        """Return the streams on other nodes that share a limit with a local one."""
        groups = list[int]()
        for account in self._list_accounts(views):
            if account.limits is None or find_tiered_limit(account.limits) is None:
                continue
            for stream in account.streams.values():
                has_objects = stream.config.storage_tier or self._remote_bytes.get(stream.group)
                if has_objects and stream.group not in views:
                    groups.append(stream.group)
        return groups

    def record_remote(self, groups: Iterable[int], reports: Mapping[int, TierReplicas]) -> None:
        """Take in what the nodes have answered about the result of `list_remote_groups`."""
        sizes = dict[int, int]()
        for group in groups:
            if (registered := self._registry.by_group.get(group)) is None:
                continue
            answers = [reports[host] for host in registered[1].assignment.hosts if host in reports]
            if answers:
                sizes[group] = max(answer.object_bytes.get(group, 0) for answer in answers)
            else:
                sizes[group] = self._remote_bytes.get(group, 0)
        self._remote_bytes = sizes

    def update(self, views: Mapping[int, TierView]) -> None:
        used = Counter[int]()
        self.obstacles = {}
        self.near_limits = []
        for group, size in (self._remote_bytes | {group: view.object_bytes for group, view in views.items()}).items():
            if (registered := self._registry.by_group.get(group)) is None:
                continue
            account = registered[0]
            used[account.number] += size
            tier = views[group].tier if group in views else ""
            if tier and (account.limits is None or not has_tier(account.limits, tier)):
                self.obstacles[account.number] = f'its account is no longer given the tier "{tier}"'
        for account in self._list_accounts(views):
            limit = find_tiered_limit(account.limits) if account.limits else None
            if limit is None:
                continue
            if used[account.number] >= limit:
                self.obstacles[account.number] = "its account has reached its max_tiered"
            if used[account.number] >= NEAR_SHARE * limit:
                self.near_limits.append(LimitUse("max_tiered", used[account.number], limit, account.name))

    def _list_accounts(self, groups: Iterable[int]) -> list[Account]:
        registered = filter(None, map(self._registry.by_group.get, groups))
        return list({account.number: account for account, _ in registered}.values())
