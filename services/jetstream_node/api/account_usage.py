"""Builds the usage and limits in an account info response."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from services.jetstream_node.rpc.messages import Usage
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.streams.registry import Account, Stream, render_limits
from services.shared.config.options.accounts import AccountJetStream

_NO_LIMITS: Final = dict.fromkeys(render_limits(AccountJetStream()), 0) | {"max_bytes_required": False}


def build_totals(account: Account, usage: Mapping[int, Usage]) -> JsonObject:
    """Return the fields that describe the whole account. `usage` is by group."""
    return _summarize(account, account.streams.values(), usage, None if account.is_tiered else account.limits)


def build_tiers(account: Account, usage: Mapping[int, Usage]) -> JsonObject:
    """Return the `tiers` field. Empty if the account has no tiered limits."""
    if account.limits is None or not account.is_tiered:
        return {}
    counts = {tier.replicas for tier in account.limits.tiers}
    counts |= {stream.config.num_replicas for stream in account.streams.values()}
    tiers = {
        f"R{count}": _summarize(account, account.tier_streams(count), usage, account.limits_for(count))
        for count in sorted(counts)
    }
    return {"tiers": tiers}


def _summarize(
    account: Account, streams: Collection[Stream], usage: Mapping[int, Usage], limits: AccountJetStream | None
) -> JsonObject:
    used, reserved, consumers = {"memory": 0, "file": 0}, {"memory": 0, "file": 0}, 0
    for stream in streams:
        config = stream.config
        reserved[config.storage] += account.charged_bytes(config, config.max_bytes)
        current = usage.get(stream.group) or Usage(stream.reported_bytes, 0)
        used[config.storage] += current.bytes * len(stream.assignment.peers)
        consumers += current.consumers
    return {
        "memory": used["memory"],
        "storage": used["file"],
        "reserved_memory": reserved["memory"],
        "reserved_storage": reserved["file"],
        "streams": len(streams),
        "consumers": consumers,
        "limits": _NO_LIMITS if limits is None else render_limits(limits),
    }
