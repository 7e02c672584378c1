"""Addresses, and the URLs of routes, gateways and leafnode remotes: `scheme://[user:password@]host:port`.

As in nats-server, the scheme of a route or gateway has no effect: only the `tls` block determines whether a connection
is encrypted. A leafnode's scheme selects the transport: TLS (`tls`), WebSocket (`ws`, `wss`) or TCP (any other, such as
`nats-leaf`). Its URL may omit the port, and may have a path.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.quote import quote

LEAF_PORT: Final = 7422


def is_ip_address(host: str) -> bool:
    """Return whether `host` looks like an IP address rather than a hostname."""
    return ":" in host or host.replace(".", "").isdigit()


def split_host_port(text: str) -> tuple[str, str] | None:
    """Split at the last colon and strip IPv6 brackets. Return None if the address is malformed."""
    host, colon, port = text.rpartition(":")
    if not colon or set("[]") & set(port):
        return None
    if host.startswith("["):
        host = host[1:-1] if host.endswith("]") else "["
    elif ":" in host:
        return None
    return None if set("[]") & set(host) else (host, port)


def join_host_port(host: str, port: int) -> str:
    """Format `host:port`, bracketing an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class RouteUrl(Struct, frozen=True, kw_only=True):
    """The address and credentials of a route or gateway."""

    host: str
    port: int
    user: str = ""
    password: str = ""

    __repr__ = repr_without("password")

    @property
    def address(self) -> str:
        """`host:port`, without credentials."""
        return join_host_port(self.host, self.port)


def parse_route_url(text: str) -> RouteUrl:
    """Parse a route URL; the scheme is optional. Raise ValueError, with credentials redacted, if it is invalid."""
    return _parse(text.strip(), kind="route")


def parse_gateway_url(text: str) -> RouteUrl:
    """Like `parse_route_url`, for a gateway URL."""
    return _parse(text.strip(), kind="gateway")


def _parse(text: str, *, kind: str) -> RouteUrl:
    try:
        parts = urlsplit(text if "://" in text else f"nats://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(f"error parsing {kind} url [{quote(redact_url(text))}]") from None
    if not host or port is None:
        raise ValueError(f"error parsing {kind} url [{quote(redact_url(text))}]: expected nats://host:port")
    return RouteUrl(host=host, port=port, user=unquote(parts.username or ""), password=unquote(parts.password or ""))


def redact_url(text: str) -> str:
    """Return the URL without credentials."""
    scheme, separator, rest = text.partition("://")
    return f"{scheme}{separator}{rest.rpartition('@')[2]}" if separator else text.rpartition("@")[2]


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
    failure = f"error parsing leafnode url [{quote(redact_url(text))}]"
    try:
        parts = urlsplit(text if "://" in text else f"nats-leaf://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(failure) from None
    if not host:
        raise ValueError(f"{failure}: expected scheme://host:port")
    websocket = parts.scheme in ("ws", "wss")
    return LeafUrl(
        host=host,
        port=port or LEAF_PORT,
        user=unquote(parts.username or ""),
        password=None if parts.password is None else unquote(parts.password),
        tls=parts.scheme in ("tls", "wss"),
        websocket=websocket,
        path=parts.path.rstrip("/") if websocket else "",
    )
