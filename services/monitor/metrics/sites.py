"""Metrics for the edge sites of a hub."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from math import nan
from typing import Final, NamedTuple

from prometheus_client.metrics_core import Metric

from natsfleet.monitor.metrics.exposition import Row, gauge
from natsfleet.monitor.metrics.object_limit import ObjectLimit
from natsfleet.shared.problems.site_checks import (
    AgedBacklog,
    Trouble,
    age_backlogs,
    find_duplicated,
    merge_sites,
    rate_site,
)
from natsfleet.shared.system.reports import EdgeSite, RouterReport, SiteStatus


class _Row(NamedTuple):
    labels: Mapping[str, str]
    site: EdgeSite
    trouble: Trouble


class _Gauge(NamedTuple):
    name: str
    help_text: str
    read: Callable[[SiteStatus, list[AgedBacklog]], float | None]
    is_known: Callable[[EdgeSite], bool] = lambda _: True
    """An unknown value is NaN, which makes a sum that contains it unknown too."""


_STATUS_GAUGES: Final = (
    _Gauge("disk_total_bytes", "Size of a site's disk.", lambda status, _: status.disk_total_bytes or None),
    _Gauge(
        "disk_free_bytes",
        "Free space on a site's disk; NaN while the site is away.",
        lambda status, _: status.disk_free_bytes if status.disk_total_bytes else None,
        lambda site: site.is_connected,
    ),
    _Gauge(
        "unsent_messages",
        "Messages of a site that the hub has not stored; NaN while the site is away or cannot count them.",
        lambda status, _: status.unsent,
        lambda site: site.is_counted,
    ),
    _Gauge(
        "unsent_reported_messages",
        "The unsent messages in a site's last status; a lower bound while their number is unknown.",
        lambda status, _: status.unsent,
    ),
    _Gauge(
        "unsent_age_seconds",
        "Age of a site's oldest unsent message; an upper bound while the site is away.",
        lambda _, aged: max((each.age_s for each in aged), default=0),
    ),
    _Gauge(
        "unsent_max_age_ratio",
        "Largest share of a stream's max_age that an unsent message has reached.",
        lambda _, aged: max((each.share for each in aged), default=0),
    ),
    _Gauge(
        "problems",
        "Problems that a site reports about itself; NaN while it is away.",
        lambda status, _: status.problems_total,
        lambda site: site.is_connected,
    ),
)


def collect_site_metrics(router: RouterReport, limit: ObjectLimit, now_s: float) -> Iterator[Metric]:
    sites = sorted(merge_sites([router]), key=lambda site: site.since_s)
    duplicated = find_duplicated([router])
    rows = [
        _Row({"account": site.account, "remote": site.label}, site, rate_site(site, now_s, duplicated=duplicated))
        for site in sites
    ]
    # Not limited, so that a dashboard can list every site.
    help_text = (
        "The worst that applies: 0 nothing, 1 problems of its own, 2 disk nearly full, 3 duplicate name, "
        "4 disconnected, 5 unsent messages near max_age."
    )
    yield gauge("natsfleet_site_trouble", help_text, [(row.labels, int(row.trouble)) for row in rows])
    invited = [({"account": each.account, "remote": each.name}, 1) for each in router.invited_leafnodes]
    yield gauge("natsfleet_site_invited", "1 for each site that has been added, and can still join.", invited)
    rows = limit.select(rows, lambda row: row.trouble != Trouble.NONE, kind="site").kept
    versions = [({**row.labels, "version": row.site.version}, 1) for row in rows if row.site.version]
    yield gauge("natsfleet_site_info", "A site's version, once it is known; always 1.", versions)
    changes = [(row.labels, row.site.since_s) for row in rows]
    yield gauge("natsfleet_site_change_time_seconds", "Unix time at which a site connected or disconnected.", changes)
    reported = [(row, row.site.status, age_backlogs(row.site, now_s)) for row in rows if row.site.status]
    for each in _STATUS_GAUGES:
        values = list[Row]()
        for row, status, aged in reported:
            if (value := each.read(status, aged)) is not None:
                values.append((row.labels, value if each.is_known(row.site) else nan))
        yield gauge(f"natsfleet_site_{each.name}", each.help_text, values)
