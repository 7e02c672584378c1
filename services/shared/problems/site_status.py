"""Condenses the reports of an edge site's roles into the status for one of its hubs."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from natsfleet.shared.problems.harm_checks import NodeReports, check_nodes
from natsfleet.shared.problems.kinds import Problem, build_problem, rank_kinds
from natsfleet.shared.problems.node_checks import check_credentials, check_jetstream, check_router
from natsfleet.shared.system.reports import (
    SITE_LISTED_MAX,
    Disk,
    JetStreamReport,
    RouterReport,
    SiteBacklog,
    SiteProblem,
    SiteStatus,
)


def build_status(
    name: str, router: RouterReport, jetstream: JetStreamReport | None, *, is_down: bool, account: str, now_s: float
) -> SiteStatus:
    """The hub learns nothing about accounts other than the `account` of its connection.

    If the JetStream role `is_down`, `jetstream` is its last report.
    """
    found = list(_find_problems(name, router, None if is_down else jetstream, is_down=is_down, now_s=now_s))
    rank = rank_kinds(found)
    # The hub judges the disk's figures itself.
    problems = [each for each in found if each.account in ("", account) and each.kind != "DiskLow"]
    problems.sort(key=lambda each: (rank[each.kind], each.title))
    unsent = [each for each in jetstream.unsent if each.stream.account == account] if jetstream else []
    backlogs = [
        SiteBacklog(
            each.stream.stream,
            unsent=each.messages,
            age_s=round(max(now_s - each.oldest_s, 0), 1) if each.messages else 0,
            max_age_s=each.max_age_s,
        )
        for each in unsent
    ]
    disk = jetstream.disk if jetstream else Disk()
    return SiteStatus(
        version=router.version,
        disk_total_bytes=disk.total_bytes,
        disk_free_bytes=disk.free_bytes,
        unsent=sum(each.unsent for each in backlogs),
        backlogs=_select_urgent(backlogs),
        problems=[SiteProblem(each.kind, each.title) for each in problems[:SITE_LISTED_MAX]],
        problems_total=len(problems),
        is_counted=not is_down and not any(each.is_lower_bound for each in unsent),
    )


def _find_problems(
    name: str, router: RouterReport, jetstream: JetStreamReport | None, *, is_down: bool, now_s: float
) -> Iterator[Problem]:
    yield from check_nodes([NodeReports(name, router, jetstream)], now_s)
    yield from check_credentials({name: router}, now_s)
    yield from check_router(name, router, now_s)
    yield from check_jetstream(jetstream, sites=set(router.expected_leafnodes)) if jetstream else ()
    if router.unreachable_routes:
        routes = ", ".join(router.unreachable_routes)
        yield build_problem("RouteDown", f"{name} has no route to {routes}", "Another server of the site is away.")
    if is_down:
        yield build_problem("NodeUnhealthy", f"JetStream is down on {name}", "Its jetstream_node does not answer.")


def _select_urgent(backlogs: Sequence[SiteBacklog]) -> list[SiteBacklog]:
    """Return the streams that are nearest to their `max_age`, and the one that would reach it first in an outage."""
    ranked = sorted(backlogs, key=lambda each: (-each.age_s / (each.max_age_s or math.inf), -each.age_s, each.stream))
    rest = ranked[SITE_LISTED_MAX - 1 :]
    rest.sort(key=lambda each: (each.max_age_s or math.inf) - each.age_s)
    return [*ranked[: SITE_LISTED_MAX - 1], *rest[:1]]
