"""The `/jwt/v1/` routes. They run in the listener's asyncio thread."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from http import HTTPStatus
from typing import Final, TypeVar

import trio
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from natsfleet.resolver.account_server.accounts import AccountService, RequestError
from natsfleet.resolver.account_server.responses import build_jwt_response, build_pack_response, has_flag
from natsfleet.shared.files.jwt_store import decode_jwt
from natsfleet.shared.identity.jwt_validation import TOKEN_CHARS_MAX
from natsfleet.shared.wire.quote import quote

T = TypeVar("T")
BODY_BYTES_MAX: Final = TOKEN_CHARS_MAX
BODY_TIMEOUT_S: Final = 5.0
UPLOAD_BYTES_MAX: Final = 32 * BODY_BYTES_MAX
"""Limit on the total size of the bodies that are being received."""

_NO_CACHE: Final = {"Cache-Control": "no-cache, no-store, must-revalidate", "Pragma": "no-cache", "Expires": "0"}
_HELP: Final = """\
GET  /jwt/v1/operator      the operator's JWT
GET  /jwt/v1/accounts/     an empty response, which URL resolvers check at start-up
GET  /jwt/v1/accounts/KEY  an account's JWT
       ?check=true         404 if it has expired
       ?notify=true        also send it to the servers
       ?text=true          as text/plain
       ?decode=true        with readable claims
POST /jwt/v1/accounts/KEY  store the JWT in the body and send it to the servers
GET  /jwt/v1/pack?max=N    one KEY|JWT line per account
GET  /healthz              200 while the resolver responds
"""


class TrioCalls:
    """Create it in the trio thread. The listener's connection limit bounds the number of pending calls."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._sender, self._receiver = trio.open_memory_channel[Callable[[], Awaitable[None]]](math.inf)

    async def serve(self) -> None:
        """Run calls concurrently until cancelled."""
        async with trio.open_nursery() as nursery:
            async for call in self._receiver:
                nursery.start_soon(call)

    async def run(self, function: Callable[[], Awaitable[T]]) -> T:
        """From asyncio, run `function` in trio. Return its result or raise its exception."""
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()  # The call completes even if the request is cancelled.

        async def call() -> None:
            try:
                result.set_result(await function())
            except Exception as error:
                result.set_exception(error)

        self._token.run_sync_soon(self._sender.send_nowait, call)
        return await asyncio.wrap_future(result)

    def call_soon(self, function: Callable[[], None]) -> None:
        """From asyncio, run `function` in trio without waiting for it."""
        self._token.run_sync_soon(function)

    async def ping(self) -> None:
        """From asyncio, wait until the trio thread responds."""
        await self.run(trio.lowlevel.checkpoint)


class Site:
    """The endpoints. `operator_jwt` is empty if only keys are trusted. It and `read_only` may be changed at any time."""

    def __init__(self, accounts: AccountService, calls: TrioCalls, *, operator_jwt: str, read_only: bool) -> None:
        self._accounts = accounts
        self._calls = calls
        self.operator_jwt = operator_jwt
        self._upload_bytes = 0
        self.read_only = read_only

    def build_app(self) -> Starlette:
        """Return the ASGI application."""
        routes = [
            Route("/healthz", self._probe),
            Route("/jwt/v1/help", self._help),
            Route("/jwt/v1/operator", self._operator),
            Route("/jwt/v1/accounts", self._probe),
            Route("/jwt/v1/accounts/", self._probe),
            Route("/jwt/v1/accounts/{account}", self._get),
            Route("/jwt/v1/accounts/{account}", self._post, methods=["POST"]),
            Route("/jwt/v1/pack", self._pack),
        ]
        return Starlette(routes=routes, exception_handlers={RequestError: _describe_error})

    async def _probe(self, request: Request) -> Response:
        await self._calls.ping()
        return Response(headers=_NO_CACHE)

    async def _help(self, request: Request) -> Response:
        return PlainTextResponse(_HELP)

    async def _operator(self, request: Request) -> Response:
        if not self.operator_jwt:
            raise RequestError(HTTPStatus.NOT_FOUND, "no operator JWT is configured")
        return build_jwt_response(request, self.operator_jwt, now_s=int(time.time()))

    async def _get(self, request: Request) -> Response:
        account = request.path_params["account"]
        if "jti" in request.query_params:
            raise RequestError(HTTPStatus.NOT_IMPLEMENTED, "lookup by jti is no longer supported")
        token = await self._calls.run(partial(self._accounts.get, account))
        response = build_jwt_response(request, token, now_s=int(time.time()))
        if has_flag(request, "notify"):
            self._check_writable()
            await self._calls.run(partial(self._accounts.notify, account))
        return response

    async def _post(self, request: Request) -> Response:
        self._check_writable()
        token = decode_jwt(await self._read_body(request))
        await self._calls.run(partial(self._accounts.update, request.path_params["account"], token))
        return Response()

    async def _pack(self, request: Request) -> Response:
        text = request.query_params.get("max", "-1")
        try:
            count_max = int(text)
        except ValueError:
            raise RequestError(HTTPStatus.BAD_REQUEST, f"bad max parameter {quote(text)}") from None
        pack = partial(self._accounts.pack, count_max=count_max if count_max >= 0 else None, now_s=int(time.time()))
        return build_pack_response(await self._calls.run(pack))

    def _check_writable(self) -> None:
        if self.read_only:
            raise RequestError(HTTPStatus.FORBIDDEN, "the account server is read-only")

    async def _read_body(self, request: Request) -> bytes:
        body = bytearray()
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                async for part in request.stream():
                    body += part
                    self._upload_bytes += len(part)
                    if len(body) > BODY_BYTES_MAX:
                        message = f"the body exceeds {BODY_BYTES_MAX} bytes"
                        raise RequestError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, message)
                    if self._upload_bytes > UPLOAD_BYTES_MAX:
                        raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, "too many uploads in progress")
        except (TimeoutError, ClientDisconnect):
            message = f"the body did not arrive within {BODY_TIMEOUT_S:g}s"
            raise RequestError(HTTPStatus.REQUEST_TIMEOUT, message) from None
        finally:
            self._upload_bytes -= len(body)
        return bytes(body)


async def _describe_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, RequestError), "the handler is registered for this type only"
    # The body of a failed POST may be unread, so its connection is not reused.
    headers = {"Connection": "close"} if request.method == "POST" else {}
    return PlainTextResponse(f"{error}\n", status_code=error.status, headers=headers)
