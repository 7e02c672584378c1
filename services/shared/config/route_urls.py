"""URLs of servers: `nats[-route]://[user:password@]host:port` (reference: operations 2.2), `nats[-gateway]://` likewise.

`tls://` is accepted, too. As in nats-server, the `tls` block alone decides whether a connection is encrypted.
"""

from __future__ import annotations

from urllib.parse import unquote, urlsplit

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without
from services.shared.wire.quote import quote


class RouteUrl(Struct, frozen=True, kw_only=True):
    """Where a server listens for other servers, and who we are there."""

    host: str
    port: int
    user: str = ""
    password: str = ""

    __repr__ = repr_without("password")

    @property
    def address(self) -> str:
        """`host:port`, without credentials."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_route_url(text: str) -> RouteUrl:
    """Reads a URL; raises ValueError that shows it, without its password. `nats://` may be left out."""
    return _parse(text.strip(), what="route")


def parse_gateway_url(text: str) -> RouteUrl:
    """The same for a server of another cluster."""
    return _parse(text.strip(), what="gateway")


def _parse(text: str, *, what: str) -> RouteUrl:
    try:
        parts = urlsplit(text if "://" in text else f"nats://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(f"error parsing {what} url [{quote(shown_route_url(text))}]") from None
    if parts.scheme not in ("nats", "tls", f"nats-{what}") or not host or port is None:
        raise ValueError(f"error parsing {what} url [{quote(shown_route_url(text))}]: wanted nats://host:port")
    return RouteUrl(host=host, port=port, user=unquote(parts.username or ""), password=unquote(parts.password or ""))


def shown_route_url(text: str) -> str:
    """The URL without credentials."""
    scheme, separator, rest = text.partition("://")
    return f"{scheme}{separator}{rest.rpartition('@')[2]}" if separator else text.rpartition("@")[2]
