"""Decides what is wrong with the edge sites of a hub, from the last status of each."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from natsfleet.shared.problems.clustered_sites import combine_members
from natsfleet.shared.problems.formatting import format_bytes, format_duration
from natsfleet.shared.problems.kinds import Problem, build_problem
from natsfleet.shared.system.reports import EdgeSite, RouterReport, SiteBacklog, StreamName
from natsfleet.shared.wire.plurals import counted

WARNING_SHARE: Final = 0.75
"""The warning comes when the oldest unsent message has reached this share of its stream's `max_age`."""


class Trouble(IntEnum):
    """The worst thing about a site. The numbers are the values of `natsfleet_site_trouble`."""

    NONE = 0
    UNHEALTHY = 1
    DISK_LOW = 2
    DUPLICATED = 3
    DISCONNECTED = 4
    EXPIRING = 5


class SiteKey(NamedTuple):
    name: str
    account: str


class AgedBacklog(NamedTuple):
    """A backlog with the age that its oldest message has now. For a site that is away, that is an upper bound."""

    backlog: SiteBacklog
    age_s: float

    @property
    def share(self) -> float:
        """How much of `max_age` has passed."""
        return self.age_s / self.backlog.max_age_s if self.backlog.max_age_s else 0


def merge_sites(routers: Iterable[RouterReport]) -> list[EdgeSite]:
    """Return each site once: its newest connection to any of the nodes, or else its last departure."""
    reported = [site for router in routers for site in (*router.connected_leafnodes, *router.departed_leafnodes)]
    reported = combine_members(reported)
    reported.sort(key=lambda site: (site.is_connected, site.since_s))
    addresses = {(site.ip, site.account) for site in reported if site.is_connected}
    latest = {(site.label, site.account): site for site in reported}
    return [site for key, site in latest.items() if site.is_connected or key not in addresses]


def age_backlogs(site: EdgeSite, now_s: float) -> list[AgedBacklog]:
    """Return the site's backlogs, starting with the one that is nearest to its `max_age`."""
    aged = [
        AgedBacklog(each, 0 if (oldest_s := site.find_oldest_s(each)) is None else max(now_s - oldest_s, 0))
        for each in (site.status.backlogs if site.status else ())
    ]
    return sorted(aged, key=lambda each: (-each.share, -each.age_s))


def find_duplicated(routers: Iterable[RouterReport]) -> set[SiteKey]:
    """Return the names that two running sites share."""
    return {SiteKey(each.name, each.account) for router in routers for each in router.duplicate_leafnodes}


def rate_site(site: EdgeSite, now_s: float, *, duplicated: Container[SiteKey]) -> Trouble:
    if _find_expiring(site, now_s):
        return Trouble.EXPIRING
    if not site.is_connected:
        return Trouble.DISCONNECTED
    if SiteKey(site.name, site.account) in duplicated:
        return Trouble.DUPLICATED
    if site.status and site.status.is_disk_low:
        return Trouble.DISK_LOW
    return Trouble.UNHEALTHY if _describe_own_problems(site) else Trouble.NONE


def check_sites(routers: Iterable[RouterReport], now_s: float) -> Iterator[Problem]:
    """The disk and the problems of a site that is away are unknown, and `LeafnodeMissing` reports its absence."""
    for site in merge_sites(routers):
        if expiring := _find_expiring(site, now_s):
            since_s = now_s - expiring.age_s + WARNING_SHARE * expiring.backlog.max_age_s
            title = f"Edge site {site.label} {'is about to' if site.is_connected else 'may'} lose unsent messages"
            yield _build("SiteMessagesExpiring", site, title, _describe_expiry(site, expiring), since_s)
        if site.is_connected and (status := site.status) and status.is_disk_low:
            cause = f"Only {format_bytes(status.disk_free_bytes)} of {format_bytes(status.disk_total_bytes)} are free."
            yield _build("SiteDiskLow", site, f"The disk of edge site {site.label} is nearly full", cause)
        if site.is_connected and (cause := _describe_own_problems(site)):
            yield _build("SiteUnhealthy", site, f"Edge site {site.label} has problems of its own", cause)


def _build(kind: str, site: EdgeSite, title: str, cause: str, since_s: float = 0) -> Problem:
    account = StreamName(site.account, "")
    return build_problem(kind, title, cause, since_s, reason=site.label, stream=account, leafnode=site.label)


def _find_expiring(site: EdgeSite, now_s: float) -> AgedBacklog | None:
    return next((each for each in age_backlogs(site, now_s) if each.share >= WARNING_SHARE), None)


def _describe_expiry(site: EdgeSite, aged: AgedBacklog) -> str:
    backlog, age = aged.backlog, format_duration(aged.age_s)
    left_s, max_age = backlog.max_age_s - aged.age_s, format_duration(backlog.max_age_s)
    if site.is_connected:
        state = (
            f"Its stream {backlog.stream} has {counted(backlog.unsent, 'unsent message')}, and the oldest is {age} old."
        )
    else:
        state = f"It is disconnected, so its stream {backlog.stream} can have unsent messages that are {age} old."
    ending = f"leaves {format_duration(left_s)}" if left_s > 0 else "has been reached"
    return f"{state} The stream's max_age of {max_age} {ending}."


def _describe_own_problems(site: EdgeSite) -> str:
    if site.status_error:
        return f"The hub cannot read its status: {site.status_error}."
    if site.status is None or not (problems := site.status.problems):
        return ""
    more = site.status.problems_total - len(problems)
    return f"It reports: {'; '.join(each.title for each in problems)}{f'; and {more:,} more' if more > 0 else ''}."
