"""Decides which servers a rollout changes next, and what has become of those that it is changing."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from natsfleet.shared.system.site_settings import Rollout, ServerName, ServerView


class Batch(NamedTuple):
    """Servers of one group, and at most one of each site, so that a clustered site keeps its quorum."""

    group: str
    servers: list[ServerName]


class Outcome(NamedTuple):
    """What the released servers have done. The `waiting` ones are still trying, or are away while they do."""

    confirmed: list[ServerName]
    postponed: list[ServerView]
    failed: list[ServerView]
    waiting: list[ServerName]


def choose_batch(rollout: Rollout, servers: Iterable[ServerView]) -> Batch | None:
    """Return None if no server that can change now is left. The others change when the rollout is complete."""
    ranks = {group: rank for rank, group in enumerate(rollout.groups)}
    due = [view.report for view in servers if _is_due(rollout, view)]
    # Groups that the rollout does not list come after the others, and sites without a group last.
    due.sort(key=lambda report: (ranks.get(report.group, len(ranks)), not report.group, report.group, report.name))
    if not due:
        return None
    by_site: dict[str, ServerName] = {}
    for report in due:
        if report.group == due[0].group and len(by_site) < rollout.parallel:
            by_site.setdefault(report.name.site, report.name)
    return Batch(due[0].group, list(by_site.values()))


def _is_due(rollout: Rollout, view: ServerView) -> bool:
    report = view.report
    if not (report.node and report.takes_settings and rollout.includes(report)):
        return False
    if report.name.site in rollout.progress.skipped or view.standing == "postponed":
        return False
    return not rollout.has_reached(report.state)


def judge_released(rollout: Rollout, servers: Iterable[ServerView]) -> Outcome:
    connected = {view.report.name: view for view in servers if view.report.node}
    outcome = Outcome([], [], [], [])
    for name in rollout.progress.released:
        view = connected.get(name)
        if view is None:
            outcome.waiting.append(name)
        elif rollout.has_reached(view.report.state):
            outcome.confirmed.append(name)
        elif view.standing == "postponed":
            outcome.postponed.append(view)
        elif view.standing in ("refused", "reverted"):
            outcome.failed.append(view)
        elif rollout.includes(view.report):  # It may have been moved to another group.
            outcome.waiting.append(name)
    return outcome
