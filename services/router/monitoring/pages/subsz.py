"""Build the SUBSZ response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import asdict

from services.router.monitoring.pages.subscriptions import SubscriptionDetail, subscription_detail
from services.shared.engine.views import SublistStats, SubscriptionView
from services.shared.system.request_options import RequestOptions
from services.shared.wire.times import rfc3339


class SubszOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "SubszEventOptions"

    offset: int = 0
    limit: int = 0
    subscriptions: bool = False
    account: str = ""
    test: str = ""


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


class SublistInfo(Struct, frozen=True, kw_only=True):
    num_subscriptions: int
    num_cache: int
    num_inserts: int
    num_removes: int
    num_matches: int
    cache_hit_rate: float
    max_fanout: int
    avg_fanout: float


class Subsz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    now: str
    num_subscriptions: int
    num_cache: int
    num_inserts: int
    num_removes: int
    num_matches: int
    cache_hit_rate: float
    max_fanout: int
    avg_fanout: float
    total: int
    offset: int
    limit: int
    subscriptions_list: list[SubscriptionDetail] = []


def sublist_stats(stats: SublistStats) -> SublistInfo:
    """Render sublist statistics."""
    return SublistInfo(
        num_subscriptions=stats.subscriptions,
        num_cache=stats.cached,
        num_inserts=stats.inserts,
        num_removes=stats.removes,
        num_matches=stats.matches,
        cache_hit_rate=_ratio(stats.hits, stats.matches),
        max_fanout=stats.fanout_max,
        avg_fanout=_ratio(stats.fanout_total, stats.cached),
    )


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
) -> Subsz:
    """Render the statistics and an optional page of subscriptions. `account_name` resolves account numbers."""
    details = [subscription_detail(sub, account=account_name(sub.account)) for sub in page]
    return Subsz(
        server_id=server_id,
        now=rfc3339(now_ns),
        **asdict(sublist_stats(stats)),
        total=total,
        offset=offset,
        limit=limit,
        subscriptions_list=details,
    )
