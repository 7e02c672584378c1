"""The HTTP handlers that need a login. Their responses have no CORS header and no JSONP form."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary

import msgspec
from msgspec.structs import asdict
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from natsfleet.monitor.console.access.gate import Gate
from natsfleet.monitor.console.access.sessions import Credentials, Session
from natsfleet.monitor.console.login import (
    consumers,
    dead_letters,
    keys,
    letter_counts,
    meanings,
    message_deletes,
    messages,
    object_changes,
    objects,
    servers,
    sites,
    streams,
    subjects,
    versions,
)
from natsfleet.monitor.console.login.payloads import printable
from natsfleet.monitor.console.login.repeats import KEY_HEADER, RecentResponses
from natsfleet.monitor.console.login.requests import Change, explain
from natsfleet.monitor.web.responses import HttpResponse
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

LOGIN_BYTES_MAX: Final = 64 << 10
REQUEST_BYTES_MAX: Final = 32 << 20
"""Hex takes three times the size of a value."""
HEADERS: Final = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_TRIMMED_FIELDS: Final = ("subject", "key", "origin", "consumer")
"""These cannot contain a space, so one at either end was typed or pasted by accident."""

UserRequest: TypeAlias = (
    messages.ReadMessages
    | messages.ReadMessage
    | versions.ReadVersion
    | keys.ReadKeys
    | keys.ReadValue
    | keys.PutKey
    | keys.DeleteKey
    | objects.ReadObjects
    | objects.DownloadObject
    | object_changes.UploadObject
    | object_changes.DeleteObject
    | message_deletes.DeleteMessage
    | subjects.Publish
    | subjects.SendRequest
    | subjects.WatchSubject
    | meanings.ExplainField
    | letter_counts.CountLetters
    | dead_letters.RedriveLetter
    | dead_letters.RedriveLetters
    | streams.CreateStream
    | streams.UpdateStream
    | streams.DeleteStream
    | streams.Purge
    | streams.MoveLeader
    | consumers.CreateConsumer
    | consumers.UpdateConsumer
    | consumers.DeleteConsumer
    | consumers.Pause
    | consumers.Resume
    | consumers.Rewind
    | servers.MoveMetaLeader
    | servers.Close
    | servers.Drain
    | servers.Balance
    | sites.ShowSiteLog
)


class _Link(msgspec.Struct, frozen=True):
    code: str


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


async def _read_request(request: Request) -> UserRequest:
    """The fields of a form are text, also those that hold a number."""
    fields = await _read_body(request, REQUEST_BYTES_MAX)
    if isinstance(fields, dict):
        for name in _TRIMMED_FIELDS:
            text = fields.get(name)
            if isinstance(text, str):
                # An empty filter selects everything, so one of only spaces stays as it is, and is refused.
                fields[name] = text.strip(" \t\r\n") or text
    wanted: UserRequest = msgspec.convert(fields, UserRequest, strict=False)
    return wanted


def _read_upload(request: Request) -> object_changes.UploadWithContent:
    """The fields are in the query, and the body is passed on as it arrives."""

    async def read_content() -> AsyncIterator[bytes]:
        try:
            async for chunk in request.stream():
                yield chunk
        except ClientDisconnect:
            raise CommandError("the browser has ended the upload early") from None

    fields = msgspec.convert(dict(request.query_params), object_changes.UploadObject, strict=False)
    return object_changes.UploadWithContent(**asdict(fields), content=read_content())


class LoginEndpoints:
    """Serves `/ui/link`, `/ui/login`, `/ui/logout`, `/ui/request` and `/ui/upload`."""

    def __init__(self, gate: Gate, log: Logger) -> None:
        self._gate = gate
        self._log = log
        self._watches: WeakKeyDictionary[Session, subjects.Watch] = WeakKeyDictionary()
        self._recent: WeakKeyDictionary[Session, RecentResponses] = WeakKeyDictionary()

    async def serve(self, request: Request, endpoint: str) -> HttpResponse | Response:
        """Handle a request. An error is `{"error": text}`, with status 401 if the user must log in again."""
        if (key := request.headers.get(KEY_HEADER)) and (session := self._gate.session(request)):
            recent = self._recent.setdefault(session, RecentResponses())
            return await recent.respond_once(key, partial(self._respond, request, endpoint))
        return await self._respond(request, endpoint)

    async def _respond(self, request: Request, endpoint: str) -> HttpResponse | Response:
        try:
            if request.method != "POST":
                raise _RefusedError(405, "The method must be POST.")
            if reason := self._gate.visitors.why_refused(request):
                raise _RefusedError(403, reason)
            if endpoint not in ("request", "upload"):
                return render_json(await self._change_session(request, endpoint))
            if (session := self._gate.session(request)) is None:
                raise _RefusedError(401, "The session has ended. Log in again.")
            wanted = _read_upload(request) if endpoint == "upload" else await _read_request(request)
            result = await self._run(wanted, session, self._gate.describe_user(request, session))
            return await self._send_object(result) if isinstance(result, objects.Download) else render_json(result)
        except _RefusedError as error:
            return render_json({"error": str(error)}, status=error.status)
        except (InvalidJsonError, msgspec.ValidationError) as error:
            return render_json({"error": f"The request is invalid: {error}."}, status=400)
        except CommandError as error:
            return render_json({"error": printable(explain(error, is_change=False))}, status=422)

    async def _change_session(self, request: Request, endpoint: str) -> object:
        if endpoint == "logout":
            self._gate.log_out(request)
            return {}
        body = await _read_body(request, LOGIN_BYTES_MAX)
        if endpoint == "link":
            return await self._gate.redeem_link(request, msgspec.convert(body, _Link).code)
        return await self._gate.log_in(request, msgspec.convert(body, Credentials))

    async def _run(self, request: UserRequest, session: Session, who: str) -> object:
        account, api = session.identity.account, JetStream(session.client, side="server")
        if request.account not in ("", account):
            raise _RefusedError(403, f"You are logged in to account {account}, not to {request.account}.")
        if isinstance(request, subjects.WatchSubject):
            return await self._watches.setdefault(session, subjects.Watch(session.client)).poll(request.subject)
        if isinstance(request, keys.ReadKeys | objects.ReadObjects):
            return await request.run(api, self._log)
        if not isinstance(request, Change):
            return await request.run(api)
        if request.preview:
            return {"impact": await request.assess(api)}
        if not request.confirmed:
            raise _RefusedError(400, "The request changes something, so it needs a confirmation.")
        line, about = f"{who} asked to {request.describe()}", About(account, getattr(request, "stream", ""))
        try:
            outcome = await request.run(api)
        except CommandError as error:
            self._log.warn(f"{line}, which ended with an error: {(text := explain(error, is_change=True))}", about)
            raise CommandError(text) from None
        self._log.info(f"{line}: {outcome.outcome}", about)
        return outcome

    async def _send_object(self, download: objects.Download) -> Response:
        """A failure after the first chunk can only cut the response short. The page compares its size."""
        first = await anext(download.chunks, b"")

        async def read_all() -> AsyncIterator[bytes]:
            yield first
            try:
                async for chunk in download.chunks:
                    yield chunk
            except CommandError as error:
                self._log.warn(f"Console: a download was cut short: {error}")

        headers = HEADERS | {"Natsfleet-Object-Size": str(download.size), "X-Accel-Buffering": "no"}
        return StreamingResponse(read_all(), headers=headers, media_type="application/octet-stream")
