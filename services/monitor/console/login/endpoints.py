"""The HTTP handlers that need a login. Their responses have no CORS header and no JSONP form."""

from __future__ import annotations

import os
from typing import Final, TypeAlias

import msgspec
from starlette.requests import Request

from services.monitor.console.login import changes, reads
from services.monitor.console.login.guard import LoginPolicy, Visitor, is_local, why_no_login, why_refused
from services.monitor.console.login.sessions import Credentials, Session, Sessions
from services.monitor.system.client import ServerQueryClient
from services.monitor.web.responses import HttpResponse
from services.shared.client.errors import CommandError
from services.shared.client.jetstream import JetStream
from services.shared.process.role_plan import RolePlan
from services.shared.telemetry.log import About, Logger
from services.shared.wire.quote import quote
from services.shared.wire.untrusted_json import InvalidJsonError, parse_json

LOOPBACK_VARIABLE: Final = "NATSFLEET_PUBLISHED_ON_LOOPBACK"
"""A variable, because it describes the container's ports, and a rollback to an earlier release must ignore it."""
LOGIN_BYTES_MAX: Final = 64 << 10
REQUEST_BYTES_MAX: Final = 8 << 20
HEADERS: Final = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
}

UserRequest: TypeAlias = (
    reads.ReadMessages
    | reads.ReadMessage
    | reads.ReadKeys
    | changes.Publish
    | changes.PutKey
    | changes.DeleteKey
    | changes.RedriveLetter
    | changes.Purge
    | changes.Pause
    | changes.MoveLeader
    | changes.MoveMetaLeader
    | changes.Close
    | changes.Drain
    | changes.Balance
)


class _RefusedError(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


def render_json(body: object, *, status: int = 200) -> HttpResponse:
    return HttpResponse(status, msgspec.json.encode(body), "application/json", HEADERS)


async def _read_body(request: Request, bytes_max: int) -> object:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > bytes_max:
            raise _RefusedError(413, f"The request is larger than {bytes_max} bytes.")
    return parse_json(bytes(body), bytes_max=bytes_max)


class LoginEndpoints:
    """Serves `/ui/login`, `/ui/logout` and `/ui/request`."""

    def __init__(self, plan: RolePlan, servers: ServerQueryClient, log: Logger) -> None:
        self._options = plan.options
        login, is_published = plan.options.fleet.console.login, os.environ.get(LOOPBACK_VARIABLE) == "1"
        self._policy = LoginPolicy(is_published if login is None else login, is_published)
        self._sessions = Sessions(plan, servers)
        self._log = log

    def _visitor(self, request: Request) -> Visitor:
        ip = request.client.host.removeprefix("::ffff:") if request.client else ""
        return Visitor(ip, bool(self._options.https_port), request.headers)

    def why_no_login(self, request: Request) -> str:
        return why_no_login(self._visitor(request), self._policy)

    async def serve(self, request: Request, endpoint: str) -> HttpResponse:
        """Handle a request. An error is `{"error": text}`, with status 401 if the user must log in again."""
        visitor, token = self._visitor(request), request.headers.get("authorization", "").removeprefix("Bearer ")
        try:
            if request.method != "POST":
                raise _RefusedError(405, "The method must be POST.")
            if reason := why_refused(visitor, self._policy):
                raise _RefusedError(403, reason)
            if endpoint == "login":
                return await self._log_in(
                    msgspec.convert(await _read_body(request, LOGIN_BYTES_MAX), Credentials), visitor
                )
            if endpoint == "logout":
                self._sessions.log_out(token)
                return render_json({})
            if (session := self._sessions.use(token)) is None:
                raise _RefusedError(401, "The session has ended. Log in again.")
            # The fields of a form are text, also those that hold a number.
            wanted: UserRequest = msgspec.convert(
                await _read_body(request, REQUEST_BYTES_MAX), UserRequest, strict=False
            )
            return render_json(await self._run(wanted, session, visitor))
        except _RefusedError as error:
            return render_json({"error": str(error)}, status=error.status)
        except (InvalidJsonError, msgspec.ValidationError) as error:
            return render_json({"error": f"The request is invalid: {error}."}, status=400)
        except CommandError as error:
            return render_json({"error": str(error).encode(errors="replace").decode()}, status=422)

    async def _log_in(self, credentials: Credentials, visitor: Visitor) -> HttpResponse:
        try:
            token, session = await self._sessions.log_in(
                credentials, ip=visitor.ip, is_remote=not is_local(visitor, self._policy)
            )
        except CommandError as error:
            self._log.warn(f"Console: a login from {visitor.ip} failed: {error}")
            raise
        account = session.identity.account
        self._log.info(f"{_who(session, visitor)} logged in as connection {session.identity.cid}", About(account))
        return render_json({"token": token, "user": session.user, "account": account})

    async def _run(self, request: UserRequest, session: Session, visitor: Visitor) -> object:
        account, api = session.identity.account, JetStream(session.client, side="server")
        if request.account not in ("", account):
            raise _RefusedError(403, f"You are logged in to account {account}, not to {request.account}.")
        if not isinstance(request, changes.Change):
            return await request.run(api)
        if not request.confirmed:
            raise _RefusedError(400, "The request changes something, so it needs a confirmation.")
        line, about = (
            f"{_who(session, visitor)} asked to {request.describe()}",
            About(account, getattr(request, "stream", "")),
        )
        try:
            outcome = await request.run(api)
        except CommandError as error:
            self._log.warn(f"{line}, which failed: {error}", about)
            raise
        self._log.info(f"{line}: {outcome}", about)
        return {"outcome": outcome}


def _who(session: Session, visitor: Visitor) -> str:
    return f"Console: user {quote(session.user)} of account {quote(session.identity.account)} at {visitor.ip}"
