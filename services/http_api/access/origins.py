"""Keeps web pages out, unless their origin is listed. The API serves no page, so no origin is its own."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.net.web_pages import is_private_name, try_parse_origin
from natsfleet.shared.wire.origins import ANY_ORIGIN, parse_origin

_REMEDY: Final = "list its origin in fleet { http_api { allowed_origins } }"


class Origins:
    def __init__(self, allowed: Collection[str]) -> None:
        self._allows_all = ANY_ORIGIN in allowed
        self._allowed = {parse_origin(text) for text in allowed if text != ANY_ORIGIN}

    def check_page(self, headers: Mapping[bytes, bytes]) -> bytes:
        """Return the header lines that let a listed page read the response. Raise Problem for any other page."""
        origin = headers.get(b"origin")
        if origin is None:
            # A browser names no origin when a page loads an image or a script, or opens a link.
            if headers.get(b"sec-fetch-site", b"none") in (b"none", b"same-origin"):
                return b""
        elif self._allows_all or try_parse_origin(origin.decode("latin-1")) in self._allowed:
            return b"Access-Control-Allow-Origin: %b\r\nAccess-Control-Expose-Headers: *\r\nVary: Origin\r\n" % origin
        raise Problem(ProblemType.DENIED, f"the request comes from a web page; to allow that, {_REMEDY}")

    def check_own_name(self, own_origin: str) -> None:
        """Raise Problem for a public name. After DNS rebinding, another site's page reaches loopback under its name."""
        own = try_parse_origin(own_origin)
        if own is not None and not (self._allows_all or own in self._allowed or is_private_name(own.host)):
            text = f"the request reaches this host as {own.host}; use localhost, or list the proxy in trusted_proxies"
            raise Problem(ProblemType.DENIED, text)


def encode_preflight_fields(headers: Mapping[bytes, bytes], methods: bytes) -> bytes:
    requested = headers.get(b"access-control-request-headers", b"authorization")
    allowed = b"Access-Control-Allow-Methods: %b\r\nAccess-Control-Allow-Headers: %b\r\n" % (methods, requested)
    return allowed + b"Access-Control-Max-Age: 600\r\n"
