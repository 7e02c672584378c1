"""Loads the console and the list of problems when they are first requested, so that they cost nothing until then."""

from __future__ import annotations

from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

from starlette.requests import Request

from services.monitor.system.client import ServerQueryClient
from services.monitor.system.history import History
from services.monitor.web.responses import HttpResponse
from services.monitor.web.site import Site
from services.shared.process.role_plan import RolePlan
from services.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from services.monitor.console.endpoints import Console
    from services.monitor.problems.watcher import ProblemWatcher

_CONSOLE_ENDPOINTS: Final = ("page", "login", "logout", "request")


class OnDemand:
    """The routes of the console and `/problems`."""

    def __init__(self, plan: RolePlan, servers: ServerQueryClient, history: History, log: Logger) -> None:
        self._plan = plan
        self._servers = servers
        self._history = history
        self._log = log

    def add_routes(self, site: Site) -> None:
        site.add_route("/problems", lambda request: self._watcher.serve(request))
        site.add_route("/ui", partial(self._serve_console, endpoint=""))
        for endpoint in _CONSOLE_ENDPOINTS:
            site.add_route(f"/ui/{endpoint}", partial(self._serve_console, endpoint=endpoint))

    async def _serve_console(self, request: Request, *, endpoint: str) -> HttpResponse:
        return await self._console.serve(request, endpoint)

    @cached_property
    def _watcher(self) -> ProblemWatcher:
        from services.monitor.problems.watcher import ProblemWatcher

        return ProblemWatcher(self._servers, self._history)

    @cached_property
    def _console(self) -> Console:
        from services.monitor.console.endpoints import Console

        return Console(self._plan, self._servers, self._history, self._watcher, self._log)
