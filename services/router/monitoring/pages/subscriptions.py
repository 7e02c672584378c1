"""Render subscriptions for CONNZ and SUBSZ."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from services.shared.engine.views import SubscriptionView


def sort_by_sid(subscriptions: Iterable[SubscriptionView]) -> list[SubscriptionView]:
    """Sort by SID, so that numeric SIDs are in ascending order."""
    return sorted(subscriptions, key=lambda sub: (len(sub.sid), sub.sid))


def render_subscriptions(subscriptions: Iterable[SubscriptionView], *, detailed: bool) -> list[Any]:
    """Render one connection's subscriptions, in detail or as subjects only."""
    ordered = sort_by_sid(subscriptions)
    return [subscription_detail(sub) if detailed else sub.subject.decode(errors="replace") for sub in ordered]


def subscription_detail(sub: SubscriptionView, *, account: str = "") -> dict[str, Any]:
    """Render one subscription. Pass `account` if the listing spans accounts."""
    detail: dict[str, Any] = {"account": account, "account_tag": account} if account else {}
    detail["subject"] = sub.subject.decode(errors="replace")
    if sub.queue:
        detail["qgroup"] = sub.queue.decode(errors="replace")
    detail["sid"] = sub.sid.decode(errors="replace")
    detail["msgs"] = sub.delivered
    if sub.max:
        detail["max"] = sub.max
    return detail | {"cid": sub.cid}
