"""The monitoring web application: routes paths to handlers, independently of sockets and the event loop."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from html import escape
from typing import Final
from urllib.parse import quote

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from natsfleet.monitor.system.client import ALL_SERVERS, NOT_FOUND, NoSuchServerError, ServerQueryClient
from natsfleet.monitor.system.reports import AmbiguousAccountError
from natsfleet.monitor.web.endpoints import ENDPOINTS, HTTP_REQUESTS, ROOT, Endpoint, clean_path, normalize_base_path
from natsfleet.monitor.web.query import QueryError
from natsfleet.monitor.web.remotes_health import check_remotes
from natsfleet.monitor.web.responses import (
    PAGE_TYPES,
    HttpResponse,
    PageFormat,
    render_error,
    render_not_found,
    render_replies,
    render_reply,
)
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION

_LINKS: Final = (
    ("ui", "Console"),
    ("problems", "Problems"),
    ("varz", "General"),
    ("jsz", "JetStream"),
    ("connz", "Connections"),
    ("accountz", "Accounts"),
    ("accstatz", "Account statistics"),
    ("subsz", "Subscriptions"),
    ("routez", "Routes"),
    ("leafz", "Leafnodes"),
    ("gatewayz", "Gateways"),
    ("raftz", "Raft groups"),
    ("healthz", "Health"),
    ("safe-to-stop", "Can this node be stopped?"),
    ("why/quorum", "Degraded Raft groups"),
    ("metrics", "Prometheus metrics"),
    ("debug/vars", "Variables"),
)
_STYLE: Final = (
    "body{font-family:system-ui,sans-serif;margin:2em}a{display:block;padding:.2em 0;color:#334}small{color:#889}"
)
Handler = Callable[[Request], Awaitable[HttpResponse | Response]]
"""A request handler. It returns an `HttpResponse`, or a Starlette response if it needs more, such as streaming."""
Guard = Callable[[Request], Awaitable[HttpResponse | None]]
"""Returns the refusal of a request, if there is one."""


def render_index_page(*, server_name: str, prefix: str) -> bytes:
    """Render the index page. Links are relative, so `prefix` is the last segment of the base path."""
    links = "\n".join(f'<a href="./{prefix}{path}">{title}<small> /{path}</small></a>' for path, title in _LINKS)
    versions = f"{PRODUCT} {PRODUCT_VERSION}, compatible with nats-server {COMPATIBLE_RELEASE}"
    return (
        f'<!doctype html>\n<html lang="en">\n<head><meta charset="utf-8"><title>{escape(server_name)}</title>'
        f"<style>{_STYLE}</style></head>\n<body>\n<h1>{escape(server_name)}</h1>\n<p>{versions}</p>\n{links}\n"
        '<a href="https://docs.nats.io/running-a-nats-service/nats_admin/monitoring">Help</a>\n</body>\n</html>\n'
    ).encode()


class _AnyMethodEndpoint:
    """An ASGI wrapper that accepts every HTTP method, unlike Starlette's function endpoints."""

    def __init__(self, handler: Handler, guard: Guard | None) -> None:
        self._handler = handler
        self._guard = guard

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            refusal = await self._guard(request) if self._guard else None
            response = refusal or await self._handler(request)
        except AmbiguousAccountError as error:
            response = render_error(str(error))
        await (response if isinstance(response, Response) else _to_starlette_response(response))(scope, receive, send)


class Site:
    """A node's monitoring endpoints. Add any extra routes before calling `build_app`.

    The `guard` sees each request, except those for `/healthz` and for routes that are added as open.
    """

    def __init__(self, servers: ServerQueryClient, *, configured_base_path: str, guard: Guard | None = None) -> None:
        self._guard = guard
        self._servers = servers
        self._base = normalize_base_path(configured_base_path)
        self.requests: Counter[str] = Counter()
        """Request counts by endpoint."""
        self._routes = [Route(self._base or ROOT, _AnyMethodEndpoint(self._serve_index, guard))]
        for endpoint in ENDPOINTS:
            self.add_route(
                endpoint.path, self._make_handler(endpoint), is_open=endpoint.page_format is PageFormat.HEALTH
            )

    def add_route(self, path: str, handler: Handler, *, is_open: bool = False) -> None:
        """Register a handler under the base path, for all methods.

        The path may have parameters, as in `/why/{question}`.
        """
        self._routes.append(Route(self._base + path, _AnyMethodEndpoint(handler, None if is_open else self._guard)))

    def build_app(self) -> Starlette:
        """Build the Starlette application."""
        app = Starlette(routes=self._routes, exception_handlers={NOT_FOUND: _handle_not_found})
        app.router.redirect_slashes = False
        return app

    async def _serve_index(self, request: Request) -> HttpResponse:
        self.requests[ROOT] += 1
        prefix = f"{self._base.rpartition('/')[2]}/" if self._base else ""
        return HttpResponse(
            200, render_index_page(server_name=self._servers.local.name, prefix=prefix), "text/html; charset=utf-8"
        )

    def _make_handler(self, endpoint: Endpoint) -> Handler:
        async def handle(request: Request) -> HttpResponse:
            if endpoint.stats_key:
                self.requests[endpoint.stats_key] += 1
            params: dict[str, str] = {}
            for name, value in request.query_params.multi_items():
                params.setdefault(name, value)  # the first occurrence wins
            server, callback = params.get("server", ""), params.get("callback", "")
            try:
                options = endpoint.parse_query(params) | {HTTP_REQUESTS: self.requests}
                replies = await self._servers.query(
                    endpoint.request_name, options, server=server, kind=PAGE_TYPES.get(endpoint.page_format)
                )
                if endpoint.page_format is PageFormat.HEALTH:
                    replies = await check_remotes(self._servers, replies, params)
            except QueryError as error:
                return render_error(str(error))
            except NoSuchServerError as error:
                return render_error(str(error), status=NOT_FOUND)
            if server == ALL_SERVERS:
                return render_replies(replies, page_format=endpoint.page_format, callback=callback)
            return render_reply(replies[0], page_format=endpoint.page_format, callback=callback)

        return handle


async def _handle_not_found(request: Request, error: Exception) -> Response:
    path = request.scope["path"]
    cleaned = clean_path(path)
    if cleaned != path:
        query = request.scope["query_string"].decode("latin-1")
        return Response(status_code=307, headers={"Location": quote(cleaned) + (query and f"?{query}")})
    return _to_starlette_response(render_not_found())


def _to_starlette_response(response: HttpResponse) -> Response:
    return Response(response.body, response.status, headers={**response.headers, "Content-Type": response.content_type})
