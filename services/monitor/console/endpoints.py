"""The HTTP handlers under `/ui`."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from starlette.requests import Request

from services.monitor.console.login.endpoints import LoginEndpoints, render_json
from services.monitor.console.pages import accounts, connections, remotes, servers, streams
from services.monitor.console.pages.context import Context, NotFoundError, Parameters
from services.monitor.console.pages.layout import Facts, Page, Tone
from services.monitor.problems.watcher import ProblemWatcher
from services.monitor.system.client import ServerQueryClient
from services.monitor.system.history import History
from services.monitor.web.responses import HttpResponse
from services.shared.process.role_plan import RolePlan
from services.shared.telemetry.log import Logger

PAGES: Final[Mapping[str, Callable[[Context], Awaitable[Page]]]] = {
    build.__name__: build
    for build in (
        *(servers.overview, servers.servers, servers.server),
        *(accounts.accounts, accounts.account),
        *(streams.streams, streams.buckets, streams.stream, streams.consumer),
        *(connections.connections, connections.closed, connections.connection),
        *(connections.sessions, connections.session),
        *(remotes.leafnodes, remotes.leafnode, remotes.gateways, remotes.gateway),
    )
}
"""By the `page` parameter."""

_ASSETS: Final = Path(__file__).parent / "assets"
_SCRIPTS: Final = ("elements.js", "login.js", "pages.js", "main.js")


class PageResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A page, and what the header shows. `silent` lists the servers whose data the page lacks."""

    page: Page
    server: str
    status: Tone
    problems: int
    silent: list[str]
    why_no_login: str


def render_shell() -> HttpResponse:
    """Return the HTML of all pages, with a Content-Security-Policy that allows only its own script and style."""
    style = (_ASSETS / "style.css").read_text(encoding="utf-8")
    script = "\n".join((_ASSETS / name).read_text(encoding="utf-8") for name in _SCRIPTS)
    text = (_ASSETS / "page.html").read_text(encoding="utf-8").replace("/*style*/", style).replace("/*script*/", script)
    allowed_style, allowed_script = (
        f"'sha256-{b64encode(sha256(part.encode()).digest()).decode()}'" for part in (style, script)
    )
    policy = (
        f"default-src 'none'; connect-src 'self'; img-src data:; style-src {allowed_style}; script-src {allowed_script}"
    )
    headers = {
        "Content-Security-Policy": f"{policy}; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
        "Cache-Control": "no-cache",
        "Referrer-Policy": "same-origin",
    }
    return HttpResponse(200, text.encode(), "text/html; charset=utf-8", headers)


class Console:
    """Serves the pages, and passes on what needs a login."""

    def __init__(
        self, plan: RolePlan, client: ServerQueryClient, history: History, watcher: ProblemWatcher, log: Logger
    ) -> None:
        self._client = client
        self._history = history
        self._watcher = watcher
        self._login = LoginEndpoints(plan, client, log)
        self._shell = render_shell()

    async def serve(self, request: Request, endpoint: str) -> HttpResponse:
        """Serve `/ui` if `endpoint` is empty, and otherwise `/ui/ENDPOINT`."""
        if not endpoint:
            return self._shell
        if endpoint != "page":
            return await self._login.serve(request, endpoint)
        try:
            parameters = msgspec.convert(dict(request.query_params), Parameters, strict=False)
        except msgspec.ValidationError as error:
            return render_json({"error": f"The address is invalid: {error}."}, status=400)
        result = await self._watcher.check(may_be_stale=True)
        context = Context(parameters, result, self._client, self._history)
        try:
            if parameters.page not in PAGES:
                raise NotFoundError(f"The console has no page {parameters.page}.")
            page = await PAGES[parameters.page](context)
        except NotFoundError as error:
            page = Page("Not found", [Facts("Not found", {"Reason": str(error)})])
        return render_json(
            PageResponse(
                page=page,
                server=self._client.local.name,
                status=result.summary().status,
                problems=len(result.problems),
                silent=sorted(context.silent),
                why_no_login=self._login.why_no_login(request),
            )
        )
