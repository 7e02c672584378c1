"""Queries the servers for problems. It does so only on request, and at most once a second."""

from __future__ import annotations

import asyncio
import time
from typing import Final, NamedTuple

from msgspec.structs import replace
from starlette.requests import Request

from natsfleet.monitor.problems.checks import find_problems
from natsfleet.monitor.problems.observation import Observation
from natsfleet.monitor.problems.observer import Observer
from natsfleet.monitor.problems.replies import USABLE_S, SharedRequests
from natsfleet.monitor.system.client import ServerQueryClient
from natsfleet.monitor.system.history import History
from natsfleet.monitor.web.responses import HttpResponse, render_error, render_report
from natsfleet.shared.problems.kinds import Problem, ProblemList, first_of_each_kind
from natsfleet.shared.wire.times import SECOND_NS, rfc3339

FRESH_S: Final = 1.0
DEADLINE_S: Final = 5.0
"""The first round of requests then outlasts the timeout for another server."""
PATIENCE_S: Final = 0.4
"""A page waits this long for a new result, if it has a usable one."""


class Result(NamedTuple):
    """An observation and all of its problems."""

    seen: Observation
    problems: list[Problem]

    def summary(self) -> ProblemList:
        """Return the first problems of each kind."""
        listed = first_of_each_kind(self.problems)
        return ProblemList(listed[0].severity if listed else "ok", listed, len(self.problems) - len(listed))


class ProblemWatcher:
    """Shares one result among all who ask."""

    def __init__(self, servers: ServerQueryClient, history: History) -> None:
        self._servers = servers
        self._history = history
        self._requests = SharedRequests(servers)
        self._result: Result | None = None
        self._checked_s = 0.0
        self._checking: asyncio.Task[Result] | None = None
        self._first_seen: dict[tuple[str, ...], str] = {}

    async def serve(self, request: Request) -> HttpResponse:
        """Serve `/problems`. With `within_ms`, the answer has what is known after that time."""
        limit = request.query_params.get("within_ms")
        if limit is not None and not (limit.isascii() and limit.isdigit() and len(limit) <= 5):
            return render_error("within_ms must be a number of milliseconds below 100000")
        result = await (self.check(may_be_stale=False) if limit is None else self._check_within(int(limit) / 1000))
        return render_report(result.summary())

    async def check(self, *, may_be_stale: bool) -> Result:
        """Return the current problems."""
        last, age_s = self._result, time.monotonic() - self._checked_s
        if last is not None and age_s < FRESH_S:
            return last
        if self._checking is None or self._checking.done():
            self._checking = asyncio.create_task(self._check_within(DEADLINE_S))
        checking, is_usable = self._checking, may_be_stale and last is not None and age_s < USABLE_S
        await asyncio.wait([checking], timeout=PATIENCE_S if is_usable else None)
        return last if last is not None and not checking.done() else checking.result()

    async def _check_within(self, within_s: float) -> Result:
        if self._result is not None and time.monotonic() - self._checked_s < FRESH_S:
            return self._result
        self._requests.forget_old()
        seen = await Observer(self._servers, self._requests, self._history, within_s=within_s).observe()
        now, earlier, problems = rfc3339(int(seen.now_s) * SECOND_NS), self._first_seen, list[Problem]()
        self._first_seen = {}
        for problem in find_problems(seen):
            if not problem.since:
                key = problem.kind, problem.reason, problem.server, problem.account, problem.stream, problem.leafnode
                self._first_seen[key] = since = earlier.get(key, now)
            problems.append(problem if problem.since else replace(problem, since=since, is_first_seen=True))
        result = Result(seen, problems)
        if not seen.late or within_s >= DEADLINE_S:  # another caller may have more time
            self._result, self._checked_s = result, time.monotonic()
        return result
