"""The profiling port (reference: operations 9): files for `go tool pprof` about this node's router. Anybody may ask.

Promise: the paths are those of nats-server, and a file or a sentence comes back. What is not measured here is not found.
Deliberately absent: taking profiles, which the router does for whoever asks `$SYS.REQ.SERVER.<id>.PROFILEZ`.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Callable
from typing import Any, Final, Protocol

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from services.monitor.link_loop import LinkLostError, LinkTimeoutError
from services.monitor.query import QueryError, read_int

CPU_SECONDS: Final = 30
"""How long CPU time is watched when nobody says, or says nonsense."""
ANSWER_WITHIN_S: Final = 30
"""What a router may take beyond the time that was asked for."""
FOLDER: Final = "/debug/pprof/"
PROFILES: Final = (
    ("profile?seconds=30", "CPU time by function, of the engine and of Python, over the given seconds"),
    ("allocs", "memory by what it holds, now"),
    ("allocs?seconds=10", "what Python allocates within the given seconds and keeps, by line"),
    ("heap", "the same as allocs"),
    ("goroutine?debug=2", "what every thread and task is doing, as text; without debug as a file"),
    ("cmdline", "how the server was started"),
)
_NO_PROFILE: Final = "not found"


class Link(Protocol):
    """What is needed of the link to the router."""

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        """The answer to a request. Raises LinkLostError or LinkTimeoutError."""


class ProfilingPort:
    """The pages of one node's port. `server_id` returns that of its router."""

    def __init__(self, link: Link, *, server_id: Callable[[], str]) -> None:
        self._link = link
        self._server_id = server_id

    def app(self) -> Starlette:
        """The web application."""
        return Starlette(
            routes=[
                Route(FOLDER, self._index),
                Route(f"{FOLDER}cmdline", self._cmdline),
                Route(FOLDER + "{name}", self._profile),
                Route("/debug/vars", self._variables),
            ],
            exception_handlers={LinkLostError: _unavailable, LinkTimeoutError: _unavailable},
        )

    async def _index(self, request: Request) -> Response:
        rows = "".join(f'<li><a href="{path}">{path}</a>: {text}</li>' for path, text in PROFILES)
        return HTMLResponse(
            f'<!doctype html><html lang="en"><title>{FOLDER}</title><h1>{FOLDER}</h1><ul>{rows}</ul>'
            "<p>Files open in <code>go tool pprof</code>.</p></html>\n"
        )

    async def _cmdline(self, request: Request) -> Response:
        return PlainTextResponse("\0".join((await self._ask("EXPVARZ", {}))["cmdline"]))

    async def _variables(self, request: Request) -> Response:
        return JSONResponse(await self._ask("EXPVARZ", {}))

    async def _profile(self, request: Request) -> Response:
        name = request.path_params["name"]
        is_cpu = name == "profile"
        try:
            seconds, debug = read_int(request.query_params, "seconds"), read_int(request.query_params, "debug")
        except QueryError:
            seconds, debug = 0, 0
        seconds = seconds if seconds > 0 else CPU_SECONDS * is_cpu
        wanted = {"name": "cpu" if is_cpu else name, "debug": debug, "duration": seconds * 1_000_000_000}
        told = await self._ask("PROFILEZ", wanted, seconds=seconds)
        if told["error"]:
            if told["error"].endswith(_NO_PROFILE):
                return PlainTextResponse("Unknown profile\n", status_code=404)
            return PlainTextResponse(f"{told['error']}\n", status_code=500)
        content = b64decode(told["profile"])
        if debug:
            return PlainTextResponse(content)
        headers = {"Content-Disposition": f'attachment; filename="{name}"', "X-Content-Type-Options": "nosniff"}
        return Response(content, media_type="application/octet-stream", headers=headers)

    async def _ask(self, what: str, options: dict[str, Any], *, seconds: int = 0) -> dict[str, Any]:
        subject = f"$SYS.REQ.SERVER.{self._server_id()}.{what}"
        answer = await self._link.request(subject, json.dumps(options).encode(), timeout_s=seconds + ANSWER_WITHIN_S)
        data: dict[str, Any] = json.loads(answer)["data"]
        return data


async def _unavailable(request: Request, error: Exception) -> Response:
    return PlainTextResponse(f"{error}\n", status_code=503)
