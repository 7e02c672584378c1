"""The profiling port: serves `go tool pprof` profiles of the local router, without authentication.

The paths match nats-server's, and unsupported profiles return 404. The router collects the profiles, in response to
`$SYS.REQ.SERVER.<id>.PROFILEZ`.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import quote

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from natsfleet.monitor.system.client import BAD_GATEWAY, Link, ServerRef, ServerReply, parse_reply
from natsfleet.monitor.system.link import LinkLostError, LinkTimeoutError
from natsfleet.monitor.system.views import Expvarz, Profilez
from natsfleet.monitor.web.query import QueryError, parse_int

DEFAULT_CPU_SECONDS: Final = 30
"""CPU profile duration if the `seconds` parameter is missing or invalid."""
REPLY_TIMEOUT_S: Final = 30
"""Time the router has to reply, in addition to the profile duration."""
PPROF_PATH: Final = "/debug/pprof/"
PROFILES: Final = (
    ("profile?seconds=30", "CPU profile of the engine and Python over the given number of seconds"),
    ("allocs", "current memory usage by category"),
    ("allocs?seconds=10", "Python allocations made and retained during the given number of seconds, by line"),
    ("heap", "alias for allocs"),
    ("goroutine?debug=2", "stack traces of all threads and tasks as text; omit debug for a pprof file"),
    ("cmdline", "the server's command line"),
)
_NO_PROFILE: Final = "not found"


class ReplyError(Exception):
    """The router's reply is an error, or is malformed."""


class PprofSite:
    """The endpoints of the profiling port. `server_id` returns the local router's server ID."""

    def __init__(self, link: Link, *, server_id: Callable[[], str]) -> None:
        self._link = link
        self._server_id = server_id

    def build_app(self) -> Starlette:
        """Build the Starlette application."""
        return Starlette(
            routes=[
                Route(PPROF_PATH, self._index),
                Route(f"{PPROF_PATH}cmdline", self._cmdline),
                Route(PPROF_PATH + "{name}", self._profile),
                Route("/debug/vars", self._variables),
            ],
            exception_handlers={
                LinkLostError: _handle_unavailable,
                LinkTimeoutError: _handle_unavailable,
                ReplyError: _handle_bad_reply,
            },
        )

    async def _index(self, request: Request) -> Response:
        rows = "".join(f'<li><a href="{path}">{path}</a>: {text}</li>' for path, text in PROFILES)
        return HTMLResponse(
            f'<!doctype html><html lang="en"><title>{PPROF_PATH}</title><h1>{PPROF_PATH}</h1><ul>{rows}</ul>'
            "<p>Open the profiles with <code>go tool pprof</code>.</p></html>\n"
        )

    async def _cmdline(self, request: Request) -> Response:
        reply = await self._query("EXPVARZ", {}, Expvarz)
        return PlainTextResponse("\0".join(reply.read(Expvarz).cmdline))

    async def _variables(self, request: Request) -> Response:
        reply = await self._query("EXPVARZ", {}, Expvarz)
        return JSONResponse(reply.data)

    async def _profile(self, request: Request) -> Response:
        name = request.path_params["name"]
        is_cpu = name == "profile"
        try:
            seconds, debug = parse_int(request.query_params, "seconds"), parse_int(request.query_params, "debug")
        except QueryError:
            seconds, debug = 0, 0
        seconds = seconds if seconds > 0 else DEFAULT_CPU_SECONDS * is_cpu
        options = {"name": "cpu" if is_cpu else name, "debug": debug, "duration": seconds * 1_000_000_000}
        reply = await self._query("PROFILEZ", options, Profilez, seconds=seconds)
        result = reply.read(Profilez)
        if result.error:
            if result.error.endswith(_NO_PROFILE):
                return PlainTextResponse("Unknown profile\n", status_code=404)
            return PlainTextResponse(f"{result.error}\n", status_code=500)
        content = result.profile or b""
        if debug:
            return PlainTextResponse(content)
        headers = {"Content-Disposition": f'attachment; filename="{quote(name)}"', "X-Content-Type-Options": "nosniff"}
        return Response(content, media_type="application/octet-stream", headers=headers)

    async def _query(self, request_name: str, options: dict[str, Any], kind: type, *, seconds: int = 0) -> ServerReply:
        subject = f"$SYS.REQ.SERVER.{self._server_id()}.{request_name}"
        payload = await self._link.request(subject, json.dumps(options).encode(), timeout_s=seconds + REPLY_TIMEOUT_S)
        reply = parse_reply(payload, ServerRef(self._server_id(), ""), kind)
        if reply.error:
            raise ReplyError(reply.error)
        return reply


async def _handle_bad_reply(request: Request, error: Exception) -> Response:
    return PlainTextResponse(f"{error}\n", status_code=BAD_GATEWAY)


async def _handle_unavailable(request: Request, error: Exception) -> Response:
    return PlainTextResponse(f"{error}\n", status_code=503)
