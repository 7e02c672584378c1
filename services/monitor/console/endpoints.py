"""The HTTP handlers under `/ui`."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from natsfleet.monitor.console.access.gate import Gate
from natsfleet.monitor.console.access.page_rights import find_missing_permission
from natsfleet.monitor.console.login.endpoints import LoginEndpoints, render_json
from natsfleet.monitor.console.pages import (
    accounts,
    connections,
    drain,
    remotes,
    runbook,
    servers,
    sites,
    storage,
    streams,
    subjects,
)
from natsfleet.monitor.console.pages.accounts import AccountNames
from natsfleet.monitor.console.pages.context import Context, NotFoundError, Parameters, UnknownError
from natsfleet.monitor.console.pages.layout import Facts, Page, Tone
from natsfleet.monitor.console.trends.recorder import Recorder
from natsfleet.monitor.problems.watcher import ProblemWatcher, Result
from natsfleet.monitor.system.client import ServerQueryClient
from natsfleet.monitor.system.history import History
from natsfleet.monitor.web.responses import HttpResponse
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.telemetry.log import Logger

PAGES: Final[Mapping[str, Callable[[Context], Awaitable[Page]]]] = {
    build.__name__: build
    for build in (
        *(servers.overview, servers.servers, servers.server),
        *(accounts.accounts, accounts.account),
        *(streams.streams, streams.buckets, streams.stream, streams.consumer),
        *(connections.connections, connections.closed, connections.connection),
        *(connections.sessions, connections.session),
        *(sites.sites, remotes.leafnodes, remotes.leafnode, remotes.gateways, remotes.gateway),
        *(storage.storage, subjects.subject, drain.drain, runbook.runbook),
    )
}
"""By the `page` parameter."""
TENANT_PAGES: Final = (
    *("account", "streams", "buckets", "stream", "consumer", "subject", "storage", "runbook"),
    *("connections", "closed", "connection", "sessions", "session"),
)
"""With `require_login`, these are all that a user sees who is no operator. Each keeps to the account in its parameters."""

_ASSETS: Final = Path(__file__).parent / "assets"
_SCRIPTS: Final = ("elements.js", "login.js", "actions.js", "browser.js", "pages.js", "main.js")


class PageResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A page, and what the header shows. `silent` lists the servers whose data the page lacks."""

    page: Page
    server: str
    status: Tone
    problems: int
    silent: list[str]
    why_no_login: str
    pages: Sequence[str]
    user: str
    is_logged_in: bool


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


async def _build_page(context: Context) -> Page:
    name = context.parameters.page
    try:
        if name not in PAGES:
            raise NotFoundError(f"The console has no page {name}.")
        return await PAGES[name](context)
    except UnknownError as error:
        return _describe_unknown(str(error))
    except NotFoundError as error:
        if context.silent:
            return _describe_unknown(f"It may exist: {context.describe_silent()}, and no other server has it.")
        return Page("Not found", [Facts("Not found", {"Reason": str(error)})])


def _describe_unknown(reason: str) -> Page:
    return Page("Unknown", [Facts("Unknown", {"Reason": reason})])


def _describe_denial(subject: str) -> Page:
    reason = f"This page needs the permission to publish to {subject}. Once you have it, log in again."
    return Page("Not allowed", [Facts("Not allowed", {"Reason": reason})])


class Console:
    """Serves the pages, and passes on what needs a login."""

    def __init__(
        self,
        plan: RolePlan,
        client: ServerQueryClient,
        history: History,
        watcher: ProblemWatcher,
        gate: Gate,
        log: Logger,
    ) -> None:
        self._client = client
        self._history = history
        self._trends = Recorder(client, log)
        self._watcher = watcher
        self._gate = gate
        self._login = LoginEndpoints(gate, log)
        self._names = AccountNames(client) if plan.options.operators.enabled else None
        self._shell = render_shell()

    async def serve(self, request: Request, endpoint: str) -> HttpResponse | Response:
        """Serve `/ui` if `endpoint` is empty, and otherwise `/ui/ENDPOINT`."""
        if not endpoint:
            return self._shell
        if endpoint != "page":
            return await self._login.serve(request, endpoint)
        try:
            parameters = msgspec.convert(dict(request.query_params), Parameters, strict=False)
        except msgspec.ValidationError as error:
            return render_json({"error": f"The address is invalid: {error}."}, status=400)
        parameters = replace(parameters, search=parameters.search.strip())
        why_no_login, session = self._gate.visitors.why_no_login(request), self._gate.session(request)
        if self._gate.requires_login and session is None:
            return render_json({"error": "This console needs a login.", "why_no_login": why_no_login}, status=401)
        result = await self._watcher.check(may_be_stale=True)
        is_tenant = False
        missing = ""
        if self._gate.requires_login and session is not None and not await self._gate.may_see_everything(session):
            is_tenant = True
            account = session.identity.account
            name = parameters.page if parameters.page in TENANT_PAGES else "account"
            parameters = replace(parameters, page=name, account=account)
            result = Result(result.seen, [each for each in result.problems if each.account == account])
            missing = await find_missing_permission(session, page=name, stream=parameters.stream, name=parameters.name)
        names = await self._names.read([each.ref for each in result.seen.servers.values()]) if self._names else {}
        context = Context(
            parameters, result, self._client, self._history, names, trends=self._trends, is_tenant=is_tenant
        )
        page = _describe_denial(missing) if missing else await _build_page(context)
        return render_json(
            PageResponse(
                page=page,
                server=self._client.local.name,
                status=result.summary().status,
                problems=len(result.problems),
                silent=sorted(context.silent),
                why_no_login=why_no_login,
                pages=TENANT_PAGES if is_tenant else list(PAGES),
                user=connections.name_user(session.identity) if session else "",
                is_logged_in=session is not None,
            )
        )
