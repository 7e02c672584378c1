"""The hub shows the servers of a clustered site as one site."""

from __future__ import annotations

from natsfleet.shared.problems.clustered_sites import combine_members
from natsfleet.shared.system.reports import EdgeSite, SiteBacklog, SiteProblem, SiteStatus


def report(member: str, *, since_s: float, reported_s: float, unsent: int, free_bytes: int) -> EdgeSite:
    status = SiteStatus(
        version="1",
        disk_total_bytes=100,
        disk_free_bytes=free_bytes,
        unsent=unsent,
        backlogs=[SiteBacklog(member.upper(), unsent, age_s=10, max_age_s=100)],
        problems=[SiteProblem("RouteDown", member)],
        problems_total=1,
    )
    return EdgeSite("plant", "$G", "", "", since_s, status=status, reported_s=reported_s, member=member)


def test_statuses_add_up_and_a_stale_connection_does_not_count() -> None:
    shop = EdgeSite("shop", "$G", "", "", 0)
    stale = report("a", since_s=1, reported_s=2, unsent=1000, free_bytes=1)
    first = report("a", since_s=5, reported_s=30, unsent=2, free_bytes=80)
    second = report("b", since_s=3, reported_s=20, unsent=3, free_bytes=40)
    single, plant = combine_members([first, shop, stale, second])
    assert single == shop and (plant.name, plant.since_s, plant.reported_s) == ("plant", 3, 30)
    assert plant.status is not None
    assert (plant.status.unsent, plant.status.disk_free_bytes, plant.status.problems_total) == (5, 40, 2)
    assert [(each.stream, each.age_s) for each in plant.status.backlogs] == [("B", 20), ("A", 10)]
