"""Build the SUBSZ response, and the subscriptions in CONNZ."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import asdict

from natsfleet.shared.engine.views import SublistStats, SubscriptionView
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.times import rfc3339


def sort_by_sid(subscriptions: Iterable[SubscriptionView]) -> list[SubscriptionView]:
    """Sort by SID, so that numeric SIDs are in ascending order."""
    return sorted(subscriptions, key=lambda sub: (len(sub.sid), sub.sid))


class SubscriptionDetail(Struct, frozen=True, kw_only=True, omit_defaults=True):
    account: str = ""
    account_tag: str = ""
    subject: str
    qgroup: str = ""
    sid: str
    msgs: int
    max: int = 0
    cid: int


class SubscriptionLists(Struct, frozen=True):
    """A connection's subscriptions in the form that a request asks for: as subjects, or in detail."""

    subjects: list[str] = []
    details: list[SubscriptionDetail] = []


def render_subscriptions(subscriptions: Iterable[SubscriptionView], *, detailed: bool) -> SubscriptionLists:
    """Render one connection's subscriptions."""
    ordered = sort_by_sid(subscriptions)
    if detailed:
        return SubscriptionLists(details=[subscription_detail(sub) for sub in ordered])
    return SubscriptionLists([sub.subject.decode(errors="replace") for sub in ordered])


def subscription_detail(sub: SubscriptionView, *, account: str = "") -> SubscriptionDetail:
    """Render one subscription. Pass `account` if the listing spans accounts."""
    return SubscriptionDetail(
        account=account,
        account_tag=account,
        subject=sub.subject.decode(errors="replace"),
        qgroup=sub.queue.decode(errors="replace"),
        sid=sub.sid.decode(errors="replace"),
        msgs=sub.delivered,
        max=sub.max,
        cid=sub.cid,
    )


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
