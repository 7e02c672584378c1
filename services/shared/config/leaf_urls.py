"""URLs of hubs: `scheme://[user[:password]@]host[:port][/path]` (reference: operations 2.4.1).

The scheme says what lies below NATS: nothing (`nats-leaf`, `leaf`, `nats`), TLS (`tls`), WebSocket (`ws`), or both (`wss`).
"""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from services.shared.config.route_urls import shown_route_url
from services.shared.telemetry.redaction import repr_without
from services.shared.wire.quote import quote

LEAF_PORT: Final = 7422
_SCHEMES: Final = {"nats": (False, False), "nats-leaf": (False, False), "leaf": (False, False), "tls": (True, False),
                   "ws": (False, True), "wss": (True, True)}  # fmt: skip
"""Whether there is TLS, whether there is WebSocket."""


class LeafUrl(Struct, frozen=True, kw_only=True):
    """Where a hub listens, what lies below NATS, and who we are there. A user without a password may be a token.

    `path` is that of a WebSocket, in front of what leaf nodes ask for.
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
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_leaf_url(text: str) -> LeafUrl:
    """Reads a URL; raises ValueError that shows it, without its password. Scheme and port may be left out."""
    text = text.strip()
    failure = f"error parsing leafnode url [{quote(shown_leaf_url(text))}]"
    try:
        parts = urlsplit(text if "://" in text else f"nats-leaf://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(failure) from None
    layers = _SCHEMES.get(parts.scheme)
    if layers is None or not host:
        raise ValueError(f"{failure}: wanted nats-leaf://host:port, or tls, ws or wss in place of nats-leaf")
    tls, websocket = layers
    return LeafUrl(
        host=host,
        port=LEAF_PORT if port in (None, 0, -1) else port or LEAF_PORT,
        user=unquote(parts.username or ""),
        password=None if parts.password is None else unquote(parts.password),
        tls=tls,
        websocket=websocket,
        path=parts.path.rstrip("/") if websocket else "",
    )


def shown_leaf_url(text: str) -> str:
    """The URL without credentials."""
    return shown_route_url(text)
