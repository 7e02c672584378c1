"""Loads the console and the list of problems when they are first requested, so that they cost nothing until then."""

from __future__ import annotations

from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

from starlette.requests import Request
from starlette.responses import Response

from natsfleet.monitor.console.access.local_link import LocalLink, is_login_offered
from natsfleet.monitor.system.client import ServerQueryClient
from natsfleet.monitor.system.history import History
from natsfleet.monitor.web.endpoints import normalize_base_path
from natsfleet.monitor.web.responses import HttpResponse, render_error
from natsfleet.monitor.web.site import Site
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.monitor.console.access.gate import Gate
    from natsfleet.monitor.console.endpoints import Console
    from natsfleet.monitor.console.summary import Summary
    from natsfleet.monitor.problems.watcher import ProblemWatcher

_CONSOLE_ENDPOINTS: Final = ("page", "link", "login", "logout", "request", "upload")
_LOGIN_REQUIRED: Final = (
    "this monitoring port needs a login; send fleet { console { scrape_token } } as a bearer token, list the address "
    "in `scrapers`, where loopback does not count, or on the node's own host run `natsfleet health --page PATH`"
)


class OnDemand:
    """The routes of the console and `/problems`."""

    def __init__(self, plan: RolePlan, servers: ServerQueryClient, history: History, log: Logger) -> None:
        self._plan = plan
        self._options = plan.options
        self._servers = servers
        self._history = history
        self._log = log
        self._link = LocalLink(plan, log, base_path=normalize_base_path(plan.options.http_base_path))
        if is_login_offered(plan):
            self._link.log()

    def add_routes(self, site: Site) -> None:
        site.add_route("/problems", lambda request: self._watcher.serve(request))
        site.add_route("/ui/data", lambda request: self._summary.serve(request))
        site.add_route("/ui", partial(self._serve_console, endpoint=""), is_open=True)
        site.add_route("/ui/", _redirect_to_console, is_open=True)
        for endpoint in _CONSOLE_ENDPOINTS:
            site.add_route(f"/ui/{endpoint}", partial(self._serve_console, endpoint=endpoint), is_open=True)

    async def check_login(self, request: Request) -> HttpResponse | None:
        """Guard the other routes, if the console has `require_login`."""
        return None if await self._gate.may_scrape(request) else render_error(_LOGIN_REQUIRED, status=401)

    def on_reload(self, options: Options) -> None:
        self._options = options

    async def _serve_console(self, request: Request, *, endpoint: str) -> HttpResponse | Response:
        return await self._console.serve(request, endpoint)

    @cached_property
    def _gate(self) -> Gate:
        from natsfleet.monitor.console.access.gate import Gate
        from natsfleet.monitor.console.access.sessions import Sessions
        from natsfleet.monitor.console.access.visitors import Visitors

        sessions = Sessions(lambda: self._options, LinkDialer(self._plan, self._log), self._servers)
        return Gate(self._plan, Visitors(self._plan), sessions, self._link, self._log)

    @cached_property
    def _watcher(self) -> ProblemWatcher:
        from natsfleet.monitor.problems.watcher import ProblemWatcher

        return ProblemWatcher(self._servers, self._history)

    @cached_property
    def _summary(self) -> Summary:
        from natsfleet.monitor.console.summary import Summary

        return Summary(self._servers, self._watcher)

    @cached_property
    def _console(self) -> Console:
        from natsfleet.monitor.console.endpoints import Console

        return Console(self._plan, self._servers, self._history, self._watcher, self._gate, self._log)


async def _redirect_to_console(request: Request) -> Response:
    """The location is relative, so that it holds behind a proxy with a path prefix."""
    query = request.scope["query_string"].decode("latin-1")
    return Response(status_code=307, headers={"Location": "../ui" + (query and f"?{query}")})
