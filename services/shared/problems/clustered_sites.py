"""Combines the connections of a clustered site into one entry. Each of its servers reports only on itself."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from natsfleet.shared.system.reports import SITE_LISTED_MAX, EdgeSite, SiteBacklog, SiteStatus


def combine_members(reported: Iterable[EdgeSite]) -> list[EdgeSite]:
    """Return the entries, with one for all connected servers of each clustered site."""
    combined = list[EdgeSite]()
    clusters = dict[tuple[str, str], dict[str, EdgeSite]]()
    # A server's newest connection replaces one that another node has not yet found dead.
    for site in sorted(reported, key=lambda each: each.since_s):
        if site.member and site.is_connected:
            clusters.setdefault((site.name, site.account), {})[site.member] = site
        else:
            combined.append(site)
    return combined + [_combine(list(members.values())) for members in clusters.values()]


def _combine(members: Sequence[EdgeSite]) -> EdgeSite:
    reported_s = max(each.reported_s for each in members)
    statuses = [_advance(each.status, reported_s - each.reported_s) for each in members if each.status is not None]
    return replace(
        min(members, key=lambda each: each.since_s),
        member="",
        status=_combine_statuses(statuses, len(members)) if statuses else None,
        reported_s=reported_s,
        settings="; ".join(sorted({each.settings for each in members})),
        status_error=max(each.status_error for each in members),
    )


def _advance(status: SiteStatus, elapsed_s: float) -> SiteStatus:
    """Return a status with the ages that its unsent messages have some time later."""
    backlogs = list[SiteBacklog]()
    for each in status.backlogs:
        backlogs.append(replace(each, age_s=each.age_s + elapsed_s) if each.unsent else each)
    return replace(status, backlogs=backlogs)


def _combine_statuses(statuses: Sequence[SiteStatus], member_count: int) -> SiteStatus:
    """The disk is the fullest one. Only its leader reports a stream, so the backlogs add up."""
    backlogs = [each for status in statuses for each in status.backlogs]
    backlogs.sort(key=_find_used_share, reverse=True)
    problems = [each for status in statuses for each in status.problems]
    return replace(
        min(statuses, key=_find_free_share),
        unsent=sum(each.unsent for each in statuses),
        is_counted=len(statuses) == member_count and all(each.is_counted for each in statuses),
        backlogs=backlogs[:SITE_LISTED_MAX],
        problems=problems[:SITE_LISTED_MAX],
        problems_total=sum(each.problems_total for each in statuses),
    )


def _find_free_share(status: SiteStatus) -> float:
    return status.disk_free_bytes / status.disk_total_bytes if status.disk_total_bytes else 1


def _find_used_share(backlog: SiteBacklog) -> float:
    return backlog.age_s / backlog.max_age_s if backlog.max_age_s else 0
