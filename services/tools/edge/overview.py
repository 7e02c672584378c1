"""Joins the hub's records of its sites with what it knows about their servers."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple, get_args

from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.system.site_settings import ServerView, Standing, identify_device


class Site(NamedTuple):
    """`servers` are those of the device that has the site now. Only a clustered site has several."""

    record: SiteRecord
    servers: list[ServerView]

    @property
    def is_admitted(self) -> bool:
        """Whether the site has joined or still can."""
        return self.record.find_state(time.time()) in ("invited", "joined")

    @property
    def has_all_reports(self) -> bool:
        """Whether each of its servers has been connected."""
        return len(self.servers) >= max(len(self.record.servers), 1)

    @property
    def standing(self) -> Standing:
        """The worst of its servers."""
        standings = [view.standing for view in self.servers]
        if not self.has_all_reports:
            standings.append("unknown")
        order: tuple[Standing, ...] = get_args(Standing)
        return min(standings, key=order.index)

    @property
    def revision(self) -> int | None:
        return min((view.report.state.revision for view in self.servers if view.report.state), default=None)

    @property
    def version(self) -> str:
        return ",".join(sorted({view.report.version for view in self.servers if view.report.version}))

    @property
    def backlog(self) -> int | None:
        """The messages that the hub's copies lack. It is unknown unless every server is connected and has reported."""
        counts = [view.report.unsent if view.report.node else None for view in self.servers]
        known = [count for count in counts if count is not None]
        return sum(known) if self.has_all_reports and len(known) == len(counts) else None

    @property
    def contact_s(self) -> float | None:
        return max((view.report.contact_s for view in self.servers), default=None)


def join_sites(records: Iterable[SiteRecord], servers: Iterable[ServerView]) -> list[Site]:
    """Return one entry for each record, in the order of the names."""
    by_device = defaultdict[tuple[str, str], list[ServerView]](list)
    for view in sorted(servers, key=lambda each: each.report.name):
        by_device[view.report.name.site, view.report.device].append(view)
    ordered = sorted(records, key=lambda record: record.name)
    return [Site(record, by_device[record.name, identify_device(record)]) for record in ordered]
