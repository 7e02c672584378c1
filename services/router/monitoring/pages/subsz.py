"""Build the SUBSZ response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from services.router.monitoring.pages.subscriptions import subscription_detail
from services.shared.engine.views import SublistStats, SubscriptionView
from services.shared.wire.times import rfc3339

OPTION_TYPES: Final = {"offset": "int", "limit": "int", "subscriptions": "bool", "account": "string", "test": "string"}
"""Request options and their Go types."""


def sum_stats(stats: Iterable[SublistStats]) -> SublistStats:
    """Combine the sublist statistics of several accounts."""
    items = list(stats)
    return SublistStats(
        subscriptions=sum(item.subscriptions for item in items),
        inserts=sum(item.inserts for item in items),
        removes=sum(item.removes for item in items),
        matches=sum(item.matches for item in items),
        hits=sum(item.hits for item in items),
        cached=sum(item.cached for item in items),
        fanout_max=max((item.fanout_max for item in items), default=0),
        fanout_total=sum(item.fanout_total for item in items),
    )


def sublist_stats(stats: SublistStats) -> dict[str, Any]:
    """Render sublist statistics."""
    return {
        "num_subscriptions": stats.subscriptions,
        "num_cache": stats.cached,
        "num_inserts": stats.inserts,
        "num_removes": stats.removes,
        "num_matches": stats.matches,
        "cache_hit_rate": _ratio(stats.hits, stats.matches),
        "max_fanout": stats.fanout_max,
        "avg_fanout": _ratio(stats.fanout_total, stats.cached),
    }


def _ratio(part: int, whole: int) -> int | float:
    if not part or not whole:
        return 0
    return part // whole if part % whole == 0 else part / whole


def subsz(
    stats: SublistStats,
    *,
    server_id: str,
    now_ns: int,
    offset: int,
    limit: int,
    total: int = 0,
    page: Sequence[SubscriptionView] = (),
    account_name: Callable[[int], str] = str,
) -> dict[str, Any]:
    """Render the statistics and an optional page of subscriptions. `account_name` resolves account numbers."""
    result = {
        "server_id": server_id,
        "now": rfc3339(now_ns),
        **sublist_stats(stats),
        "total": total,
        "offset": offset,
        "limit": limit,
    }
    if page:
        result["subscriptions_list"] = [subscription_detail(sub, account=account_name(sub.account)) for sub in page]
    return result
