"""Keeps the pages of other sites from reading a port that relies on its address for protection.

A browser on the server's host or network reaches that port for any page that it shows. Other programs are not affected.
See `docs/design/operations.md#pages-of-other-sites`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import ip_address
from typing import Final

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from natsfleet.shared.wire.origins import ANY_ORIGIN, Origin, parse_origin

_PRIVATE_SUFFIXES: Final = (".localhost", ".local", ".internal", ".home.arpa", ".svc")
"""Nobody can register a name below these in the public DNS."""
_REMEDY: Final = "To allow that, add its origin to fleet { console { allowed_origins } }."
_OTHER_SITE: Final = (
    f"The request comes from a page of another site, or through a proxy that does not pass on Host. {_REMEDY}"
)
_PUBLIC_NAME: Final = (
    "The browser uses plain HTTP and a name that another site could have pointed at this server. Use the server's "
    f"address or HTTPS. {_REMEDY}"
)


class PageGuard:
    """Wraps a web application, and refuses what a browser requests for a page that is not allowed."""

    def __init__(self, app: ASGIApp, *, allowed_origins: Collection[str]) -> None:
        self._app = app
        self._allows_all = ANY_ORIGIN in allowed_origins
        self._allowed = {parse_origin(text) for text in allowed_origins if text != ANY_ORIGIN}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope)
        if self._allows_all:
            await self._app(scope, receive, send)
        elif self._may_be_rebound(request):
            await JSONResponse({"error": _PUBLIC_NAME}, 403)(scope, receive, send)
        elif self._is_page_allowed(request.headers):
            await self._app(scope, receive, _add_headers(send, is_shared=True))
        elif _is_from_other_site(request):
            await JSONResponse({"error": _OTHER_SITE}, 403)(scope, receive, send)
        else:
            await self._app(scope, receive, _add_headers(send, is_shared=False))

    def _may_be_rebound(self, request: Request) -> bool:
        """After DNS rebinding, a page has the same origin as this port, under a name that its author controls."""
        headers = request.headers
        # A browser sends `Sec-Fetch-Mode` only to loopback and over HTTPS, where a certificate proves the name.
        if request.scope["scheme"] == "https" or "sec-fetch-mode" in headers or not _is_browser(headers):
            return False
        own = try_parse_origin(f"http://{headers.get('host', '')}")
        return own is None or not (own in self._allowed or is_private_name(own.host))

    def _is_page_allowed(self, headers: Mapping[str, str]) -> bool:
        page = _find_page(headers)
        return page is not None and (page in self._allowed or _is_loopback(page.host))


def _is_browser(headers: Mapping[str, str]) -> bool:
    """Some browsers let a page change `User-Agent`, but none lets it remove `Accept-Language`."""
    return "accept-language" in headers or "Gecko" in headers.get("user-agent", "")


def _find_page(headers: Mapping[str, str]) -> Origin | None:
    """Return the origin of the page that has caused a request, if the request names it."""
    return try_parse_origin(headers.get("origin", headers.get("referer", "")))


def try_parse_origin(url: str) -> Origin | None:
    try:
        return parse_origin(url)
    except ValueError:
        return None


def _is_from_other_site(request: Request) -> bool:
    """A link from another site does not count, because that site cannot read what it opens."""
    headers = request.headers
    if "sec-fetch-site" in headers:
        is_link = headers.get("sec-fetch-mode") == "navigate" and "origin" not in headers
        return headers["sec-fetch-site"] not in ("same-origin", "none") and not is_link
    is_jsonp = "referer" in headers and "callback" in request.query_params
    if "origin" not in headers and not is_jsonp:
        return False
    page = _find_page(headers)
    host = headers.get("x-forwarded-host", headers.get("host", ""))
    return page is None or page != try_parse_origin(f"{page.scheme}://{host}")


def _add_headers(send: Send, *, is_shared: bool) -> Send:
    """A page can hide where it is from. Unless the response `is_shared`, the browser keeps it from other origins."""

    async def send_with_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            headers.add_vary_header("Origin, Referer")
            if not is_shared:
                headers.setdefault("Cross-Origin-Resource-Policy", "same-origin")
        await send(message)

    return send_with_headers


def is_private_name(host: str) -> bool:
    """Return whether a host is an address, or a name that the public DNS does not have."""
    try:
        ip_address(host)
    except ValueError:
        return "." not in host or host.endswith(_PRIVATE_SUFFIXES)
    return True


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
