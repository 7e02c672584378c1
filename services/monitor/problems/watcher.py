"""Queries the servers for problems. It does so only on request, and at most once a second."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace
from starlette.requests import Request

from services.monitor.cluster.quorum import GroupQuorum, compute_quorums
from services.monitor.problems.checks import FORECAST_BASIS_S, find_problems
from services.monitor.problems.kinds import Problem, ProblemList
from services.monitor.problems.observation import Observation, Server
from services.monitor.system.client import ServerQueryClient, ServerRef
from services.monitor.system.history import History
from services.monitor.system.raw_json import indent_json
from services.monitor.system.reports import fetch, fetch_each, fetch_group_reports
from services.monitor.system.views import Leafz, Statistics
from services.monitor.web.responses import HttpResponse
from services.shared.system.reports import JetStreamReport, RouterReport
from services.shared.wire.times import SECOND_NS, rfc3339

FRESH_S: Final = 1.0
USABLE_S: Final = 15.0
PATIENCE_S: Final = 0.4
"""A page waits this long for a new result, if it has a usable one. A server that hangs delays a result by seconds."""
SERVERS_MAX: Final = 256
PER_KIND_MAX: Final = 20


class Result(NamedTuple):
    """An observation and all of its problems."""

    seen: Observation
    problems: list[Problem]

    def summary(self) -> ProblemList:
        """Return the first problems of each kind."""
        counts, listed = Counter[str](), list[Problem]()
        for problem in self.problems:
            counts[problem.kind] += 1
            listed += [problem] if counts[problem.kind] <= PER_KIND_MAX else []
        return ProblemList(listed[0].severity if listed else "ok", listed, len(self.problems) - len(listed))


class ProblemWatcher:
    """Shares one result among all who ask."""

    def __init__(self, servers: ServerQueryClient, history: History) -> None:
        self._servers = servers
        self._history = history
        self._result: Result | None = None
        self._checked_s = 0.0
        self._checking: asyncio.Task[Result] | None = None
        self._first_seen: dict[tuple[str, ...], str] = {}

    async def serve(self, request: Request) -> HttpResponse:
        """Serve `/problems`."""
        body = indent_json(msgspec.json.encode((await self.check(may_be_stale=False)).summary()))
        return HttpResponse(200, body, "application/json", {"Cache-Control": "no-store"})

    async def check(self, *, may_be_stale: bool) -> Result:
        """Return the current problems."""
        last, age_s = self._result, time.monotonic() - self._checked_s
        if last is not None and age_s < FRESH_S:
            return last
        if self._checking is None or self._checking.done():
            self._checking = asyncio.create_task(self._check())
        checking, is_usable = self._checking, may_be_stale and last is not None and age_s < USABLE_S
        await asyncio.wait([checking], timeout=PATIENCE_S if is_usable else None)
        return last if last is not None and not checking.done() else checking.result()

    async def _check(self) -> Result:
        seen = await self._observe()
        now, earlier, problems = rfc3339(int(seen.now_s) * SECOND_NS), self._first_seen, list[Problem]()
        self._first_seen = {}
        for problem in find_problems(seen):
            if not problem.since:
                key = problem.kind, problem.server, problem.account, problem.stream
                self._first_seen[key] = since = earlier.get(key, now)
            problems.append(problem if problem.since else replace(problem, since=since, is_first_seen=True))
        self._result, self._checked_s = Result(seen, problems), time.monotonic()
        return self._result

    async def _observe(self) -> Observation:
        known = (await self._servers.list_servers())[:SERVERS_MAX]
        described, (reports, groups) = await asyncio.gather(
            asyncio.gather(*map(self._describe, known)), self._inspect_jetstream()
        )
        servers = {server.ref.name: server for server in described if server}
        has_departures = any(each.router and each.router.departed_leafnodes for each in servers.values())
        hubs = [each.ref for each in servers.values()] if has_departures else []
        pages = await fetch_each(self._servers, hubs, "LEAFZ", {}, Leafz)
        return Observation(
            now_s=time.time(),
            local_name=self._servers.local.name,
            servers=servers,
            # A server that was killed and restarted is still known under its old ID.
            silent=[ref.name for ref in known if ref.name not in servers],
            jetstream=reports,
            groups=groups,
            leafnodes=[leaf for page in pages.values() for leaf in page.leafs or ()],
            last_heard_s=self._history.last_heard_s(),
            growth=self._history.growth(over_at_least_s=FORECAST_BASIS_S),
        )

    async def _describe(self, ref: ServerRef) -> Server | None:
        statistics, router = await asyncio.gather(
            fetch(self._servers, ref, "STATSZ", {}, Statistics), fetch(self._servers, ref, "NODEZ", {}, RouterReport)
        )
        return Server(ref, statistics, router) if statistics else None

    async def _inspect_jetstream(self) -> tuple[list[JetStreamReport], list[GroupQuorum]]:
        """Ask for the findings, and then for every node's view of the streams that any node finds degraded."""
        reports = views = await fetch_group_reports(self._servers, {"only": [], "findings": True})
        suspects = {name for report in reports for name in report.findings.degraded}
        if suspects:
            views = await fetch_group_reports(self._servers, {"only": msgspec.to_builtins(sorted(suspects))})
        # An earlier release describes all of its streams.
        wanted = {("", ""), *((name.account, name.stream) for name in suspects)}
        views = [
            replace(view, groups=[group for group in view.groups if (group.account, group.stream) in wanted])
            for view in views
        ]
        return reports, compute_quorums(views)
