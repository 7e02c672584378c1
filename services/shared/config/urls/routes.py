"""Route and gateway URLs: `scheme://[user:password@]host:port`.

As in nats-server, the scheme has no effect: only the `tls` block determines whether a connection is encrypted.
"""

from __future__ import annotations

from urllib.parse import unquote, urlsplit

from msgspec import Struct

from services.shared.config.urls.host_port import join_host_port
from services.shared.telemetry.redaction import repr_without
from services.shared.wire.quote import quote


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
        raise ValueError(f"error parsing {kind} url [{quote(redact_route_url(text))}]") from None
    if not host or port is None:
        raise ValueError(f"error parsing {kind} url [{quote(redact_route_url(text))}]: expected nats://host:port")
    return RouteUrl(host=host, port=port, user=unquote(parts.username or ""), password=unquote(parts.password or ""))


def redact_route_url(text: str) -> str:
    """Return the URL without credentials."""
    scheme, separator, rest = text.partition("://")
    return f"{scheme}{separator}{rest.rpartition('@')[2]}" if separator else text.rpartition("@")[2]
