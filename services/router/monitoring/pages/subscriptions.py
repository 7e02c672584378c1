"""Render subscriptions for CONNZ and SUBSZ."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from services.shared.engine.views import SubscriptionView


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
