"""Leafnode remote URLs: `scheme://[user[:password]@]host[:port][/path]`.

The scheme selects the transport: TLS (`tls`), WebSocket (`ws`, `wss`) or TCP (any other, such as `nats-leaf`).
"""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from services.shared.config.urls.host_port import join_host_port
from services.shared.config.urls.routes import redact_route_url
from services.shared.telemetry.redaction import repr_without
from services.shared.wire.quote import quote

LEAF_PORT: Final = 7422
_SCHEMES: Final = {
    "tls": (True, False),
    "ws": (False, True),
    "wss": (True, True),
}
"""Maps a scheme to (uses TLS, uses WebSocket)."""


class LeafUrl(Struct, frozen=True, kw_only=True):
    """A hub's address, transport and credentials. A user without a password may be a token.

    `path` is the prefix of the WebSocket request path.
    """

    host: str
    port: int
    user: str = ""
    password: str | None = None
    tls: bool = False
    websocket: bool = False
    path: str = ""

    __repr__ = repr_without("password")

    @property
    def address(self) -> str:
        """`host:port`, without credentials."""
        return join_host_port(self.host, self.port)


def parse_leaf_url(text: str) -> LeafUrl:
    """Parse a URL; scheme and port are optional. Raise ValueError, with credentials redacted, if it is invalid."""
    text = text.strip()
    failure = f"error parsing leafnode url [{quote(redact_leaf_url(text))}]"
    try:
        parts = urlsplit(text if "://" in text else f"nats-leaf://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(failure) from None
    if not host:
        raise ValueError(f"{failure}: expected scheme://host:port")
    tls, websocket = _SCHEMES.get(parts.scheme, (False, False))
    return LeafUrl(
        host=host,
        port=LEAF_PORT if port in (None, 0, -1) else port or LEAF_PORT,
        user=unquote(parts.username or ""),
        password=None if parts.password is None else unquote(parts.password),
        tls=tls,
        websocket=websocket,
        path=parts.path.rstrip("/") if websocket else "",
    )


def redact_leaf_url(text: str) -> str:
    """Return the URL without credentials."""
    return redact_route_url(text)
