"""The ASGI application: routes a request, admits its caller, and turns every error into a problem."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import unquote_to_bytes

import msgspec
from starlette.requests import ClientDisconnect
from starlette.routing import compile_path
from starlette.types import Receive, Scope, Send

from natsfleet.http_api.access.gate import Gate
from natsfleet.http_api.access.origins import encode_preflight_fields
from natsfleet.http_api.handlers import consumers, keys, objects, streams, subjects
from natsfleet.http_api.openapi import build_document
from natsfleet.http_api.web.call import JSON_FIELD, Call
from natsfleet.http_api.web.endpoint import BASE_PATH, Endpoint, Handler
from natsfleet.http_api.web.problems import Problem, ProblemType, to_problem
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.telemetry.boundary import DESCRIPTION

ENDPOINTS: Final = (*subjects.ENDPOINTS, *keys.ENDPOINTS, *streams.ENDPOINTS, *consumers.ENDPOINTS, *objects.ENDPOINTS)
"""Routes are tried in this order, so the most frequent come first."""
DOCUMENT_PATH: Final = f"{BASE_PATH}/openapi.json"
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f]")


class _Resource:
    """The handlers of one path, by method. `path` has Starlette's syntax."""

    def __init__(self, path: str, handlers: dict[str, Handler], *, needs_login: bool = True) -> None:
        self.pattern = compile_path(path)[0]
        self.handlers = handlers
        self.needs_login = needs_login

    def answer_other_method(self, call: Call) -> None:
        methods = ", ".join(self.handlers)
        if call.scope["method"] == "OPTIONS" and call.cors_fields:
            call.respond(204, encode_preflight_fields(call.headers, methods.encode()))
            return
        fields = f"Allow: {methods}\r\n".encode()
        raise Problem(ProblemType.METHOD_NOT_ALLOWED, f"this path takes only {methods}", fields=fields)


def _check_escapes(raw_path: bytes) -> None:
    """uvicorn replaces bytes that are not UTF-8, and a route's pattern would drop a final line break."""
    try:
        path = unquote_to_bytes(raw_path).decode()
    except UnicodeDecodeError:
        raise Problem(ProblemType.INVALID, "the path is not UTF-8") from None
    if _CONTROL_CHARACTER.search(path):
        raise Problem(ProblemType.INVALID, "the path has a control character")


def _list_resources(endpoints: Sequence[Endpoint]) -> list[_Resource]:
    by_path: dict[str, dict[str, Handler]] = {}
    for endpoint in endpoints:
        by_path.setdefault(endpoint.path, {})[endpoint.method] = endpoint.handle
    return [_Resource(BASE_PATH + path, handlers) for path, handlers in by_path.items()]


class Site:
    """`requests` counts those that are running."""

    def __init__(self, gate: Gate, *, on_internal_error: Callable[[Exception], None]) -> None:
        self._gate = gate
        self._on_internal_error = on_internal_error
        self._document = b""
        self._resources = _list_resources(ENDPOINTS)
        self._resources.append(_Resource(DOCUMENT_PATH, {"GET": self._serve_document}, needs_login=False))
        self.requests = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        call = Call(scope, receive)
        lease = None
        self.requests += 1
        try:
            if call.connection.flow.write_paused:
                await call.connection.flow.drain()
            call.cors_fields = self._gate.origins.check_page(call.headers)
            resource = self._route(call)
            handle = resource.handlers.get(scope["method"])
            if handle is None:
                resource.answer_other_method(call)
                return
            if resource.needs_login:
                lease = self._gate.find_lease(call) or await self._gate.admit(call)
                lease.requests += 1
                call.client = lease.client
            await handle(call)
        except Problem as problem:
            call.fail(problem)
        except CommandError as error:
            call.fail(to_problem(error))
        except ClientDisconnect:
            pass  # The client left before it had sent the whole request.
        except Exception as error:
            self._on_internal_error(error)
            call.fail(Problem(ProblemType.INTERNAL_ERROR, DESCRIPTION))
        finally:
            self.requests -= 1
            if lease is not None:
                lease.requests -= 1
                lease.was_used = True

    def _route(self, call: Call) -> _Resource:
        """Starlette's `Router` would do the same with two more coroutines and several copies of the scope."""
        if b"%" in call.scope["raw_path"]:
            _check_escapes(call.scope["raw_path"])
        for resource in self._resources:
            if found := resource.pattern.match(call.scope["path"]):
                call.path_match = found
                return resource
        raise Problem(ProblemType.NOT_FOUND, f"the API has no such path; {DOCUMENT_PATH} lists them")

    async def _serve_document(self, call: Call) -> None:
        self._document = self._document or msgspec.json.encode(build_document(ENDPOINTS))
        call.respond(200, JSON_FIELD, self._document)
