"""Builds the usage and limits in an account info response."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import TypeAlias

from msgspec import Raw, Struct

from natsfleet.jetstream_node.rpc.messages import LedTotals, Usage
from natsfleet.jetstream_node.schema.config import API_LEVEL
from natsfleet.jetstream_node.streams.registry import CHECKSUM_MASK, Account
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.system.jetstream_status import ApiStats
from natsfleet.shared.wire.json_text import encode_json, merge_objects


class AccountLimitsInfo(Struct, frozen=True, kw_only=True):
    max_memory: int = 0
    max_storage: int = 0
    max_streams: int = 0
    max_consumers: int = 0
    max_ack_pending: int = 0
    memory_max_stream_bytes: int = 0
    storage_max_stream_bytes: int = 0
    max_bytes_required: bool = False


class TierInfo(Struct, frozen=True, kw_only=True):
    """The usage and the limits of an account, or of its streams with one replica count."""

    memory: int
    storage: int
    reserved_memory: int
    reserved_storage: int
    streams: int
    consumers: int
    limits: AccountLimitsInfo


class AccountDetails(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields of account info that follow those of its `TierInfo`."""

    domain: str = ""
    api: ApiStats
    tiers: Raw | None = None
    unreported_streams: int = 0
    """The usage lacks current figures for this many streams. An error would keep clients from using all the others."""


class UsageSum(Struct):
    """The bytes in all replicas of some streams, and their consumers. The leaders of `unreported` did not answer."""

    memory: int = 0
    file: int = 0
    consumers: int = 0
    unreported: int = 0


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
    """Add up the usage of each stream. One that is not in `by_group` counts as it was last reported."""
    usage = defaultdict[int, UsageSum](UsageSum)
    for stream in account.streams.values():
        assignment = stream.assignment
        current = by_group.get(assignment.group) or Usage(stream.reported_bytes, len(assignment.list_consumers()))
        total = usage[max(assignment.config.num_replicas, 1)]
        if assignment.group not in by_group:
            total.unreported += 1
        if assignment.config.storage == "memory":
            total.memory += current.bytes * len(assignment.peers)
        else:
            total.file += current.bytes * len(assignment.peers)
        if current.by_replicas is None:
            total.consumers += current.consumers
        for replicas, count in (current.by_replicas or {}).items():
            usage[replicas].consumers += count
    return usage


def prepare_account_info(account: Account, usage: AccountUsage, *, domain: str) -> Callable[[], bytes]:
    """Return a function that encodes account info. Only the API counters differ between its results."""
    totals = encode_json(_summarize(account, None, usage, None if account.is_tiered else account.limits))
    unreported = sum(total.unreported for total in usage.values())
    tiers = None
    if account.limits is not None and account.is_tiered:
        occupied = {replicas for replicas, total in usage.items() if total.consumers}
        counts = sorted({tier.replicas for tier in account.limits.tiers} | account.totals.tiers.keys() | occupied)
        by_name = {f"R{count}": _summarize(account, count, usage, account.limits_for(count)) for count in counts}
        tiers = Raw(encode_json(by_name))

    def encode() -> bytes:
        total, errors = account.requests, account.errors
        for counts in account.counts_by_peer.values():
            total += counts.requests
            errors += counts.errors
        api = ApiStats(level=API_LEVEL, total=total, errors=errors)
        details = AccountDetails(domain=domain, api=api, tiers=tiers, unreported_streams=unreported)
        return merge_objects(totals, encode_json(details))

    return encode


def _summarize(account: Account, tier: int | None, usage: AccountUsage, limits: AccountJetStream | None) -> TierInfo:
    used = [total for replicas, total in usage.items() if tier in (None, replicas)]
    return TierInfo(
        memory=sum(total.memory for total in used),
        storage=sum(total.file for total in used),
        reserved_memory=account.totals.reserved("memory", tier, per_replica=account.is_tiered),
        reserved_storage=account.totals.reserved("file", tier, per_replica=account.is_tiered),
        streams=account.totals.count(tier),
        consumers=sum(total.consumers for total in used),
        limits=AccountLimitsInfo() if limits is None else _describe_limits(limits),
    )


def _describe_limits(limits: AccountJetStream) -> AccountLimitsInfo:
    return AccountLimitsInfo(
        max_memory=limits.max_memory_bytes,
        max_storage=limits.max_file_bytes,
        max_streams=limits.max_streams,
        max_consumers=limits.max_consumers,
        max_ack_pending=limits.max_ack_pending,
        memory_max_stream_bytes=limits.memory_max_stream_bytes,
        storage_max_stream_bytes=limits.file_max_stream_bytes,
        max_bytes_required=limits.max_bytes_required,
    )
