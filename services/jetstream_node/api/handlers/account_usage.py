"""Builds the usage and limits in an account info response."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from msgspec import Struct

from services.jetstream_node.rpc.messages import Usage
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.storage.summaries import LedTotals
from services.jetstream_node.streams.registry import Account, render_limits
from services.jetstream_node.streams.totals import CHECKSUM_MASK
from services.shared.config.options.accounts import AccountJetStream

_NO_LIMITS: Final = dict.fromkeys(render_limits(AccountJetStream()), 0) | {"max_bytes_required": False}


class UsageSum(Struct):
    """The bytes in all replicas of some streams, and their consumers."""

    memory: int = 0
    file: int = 0
    consumers: int = 0


AccountUsage: TypeAlias = Mapping[int, UsageSum]
"""By replica count."""


def sum_led_totals(account: Account, nodes: Iterable[LedTotals]) -> AccountUsage | None:
    """Add up the totals of the nodes. Return None unless they cover each of the account's streams exactly once."""
    usage, missing = defaultdict[int, UsageSum](UsageSum), Counter[int]()
    for replicas, expected in account.totals.tiers.items():
        missing[replicas] = expected.checksum
    for node in nodes:
        for tier in node.tiers:
            missing[tier.replicas] -= tier.checksum
            total = usage[tier.replicas]
            total.memory += tier.memory * tier.replicas
            total.file += tier.file * tier.replicas
            total.consumers += tier.consumers
    return None if any(checksum & CHECKSUM_MASK for checksum in missing.values()) else usage


def sum_streams(account: Account, by_group: Mapping[int, Usage]) -> AccountUsage:
    """Add up the usage of each stream. One that is not in `by_group` counts with its last reported size."""
    usage = defaultdict[int, UsageSum](UsageSum)
    for stream in account.streams.values():
        assignment = stream.assignment
        current = by_group.get(assignment.group) or Usage(stream.reported_bytes, 0)
        total = usage[max(assignment.config.num_replicas, 1)]
        if assignment.config.storage == "memory":
            total.memory += current.bytes * len(assignment.peers)
        else:
            total.file += current.bytes * len(assignment.peers)
        total.consumers += current.consumers
    return usage


def build_totals(account: Account, usage: AccountUsage) -> JsonObject:
    """Return the fields that describe the whole account."""
    return _summarize(account, None, usage, None if account.is_tiered else account.limits)


def build_tiers(account: Account, usage: AccountUsage) -> JsonObject:
    """Return the `tiers` field. Empty if the account has no tiered limits."""
    if account.limits is None or not account.is_tiered:
        return {}
    counts = sorted({tier.replicas for tier in account.limits.tiers} | account.totals.tiers.keys())
    return {"tiers": {f"R{count}": _summarize(account, count, usage, account.limits_for(count)) for count in counts}}


def _summarize(account: Account, tier: int | None, usage: AccountUsage, limits: AccountJetStream | None) -> JsonObject:
    used = [total for replicas, total in usage.items() if tier in (None, replicas)]
    return {
        "memory": sum(total.memory for total in used),
        "storage": sum(total.file for total in used),
        "reserved_memory": account.totals.reserved("memory", tier, per_replica=account.is_tiered),
        "reserved_storage": account.totals.reserved("file", tier, per_replica=account.is_tiered),
        "streams": account.totals.count(tier),
        "consumers": sum(total.consumers for total in used),
        "limits": _NO_LIMITS if limits is None else render_limits(limits),
    }
