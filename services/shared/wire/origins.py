"""The origins of web pages, and their validation for WebSocket upgrades.

Browsers always send Origin and scripts cannot forge it. Other clients may omit it, so a missing header passes. If both
`same_origin` and `allowed_origins` are set, both must match. Origins are compared by scheme, lowercase host and port
(default 80 or 443).
"""

from __future__ import annotations

from typing import Final
from urllib.parse import SplitResult, urlsplit

from msgspec import Struct

DEFAULT_PORTS: Final = {"http": 80, "https": 443}
ANY_ORIGIN: Final = "*"


class Origin(Struct, frozen=True, kw_only=True):
    """An `http` or `https` origin."""

    scheme: str
    host: str
    port: int


def parse_origin(text: str) -> Origin:
    """Parse a URL's origin. Raise ValueError unless it is a valid http or https URL."""
    url = _split(text)
    if url.scheme not in DEFAULT_PORTS:
        raise ValueError(f"{text!r} is not an absolute URL with scheme http or https")
    if not url.hostname:
        raise ValueError(f"{text!r} has no host")
    return Origin(scheme=url.scheme, host=url.hostname, port=_port(url, scheme=url.scheme))


def server_origin(*, host_header: str, tls: bool) -> Origin:
    """Return this server's origin according to the Host header. Raise ValueError if the header is invalid."""
    scheme = "https" if tls else "http"
    return parse_origin(f"{scheme}://{host_header}")


class OriginPolicy(Struct, frozen=True, kw_only=True):
    """A listener's origin policy. If `allowed` is None, there is no allow list."""

    same: bool
    allowed: frozenset[Origin] | None

    def check(self, origin_header: str, *, host_header: str, tls: bool) -> str | None:
        """Return the reason for rejecting a request, or None if it is allowed. Never raises."""
        if not origin_header or (not self.same and self.allowed is None):
            return None
        try:
            origin = parse_origin(origin_header)
        except ValueError as error:
            return str(error)
        if self.same and not _is_same_origin(origin, host_header=host_header, tls=tls):
            return "not same origin"
        if self.allowed is not None and origin not in self.allowed:
            return "not in the allowed list"
        return None


def origin_policy(*, same_origin: bool, allowed_origins: tuple[str, ...]) -> OriginPolicy:
    """Build the policy. Raise ValueError for an invalid entry in `allowed_origins`."""
    allowed = frozenset(parse_origin(text) for text in allowed_origins) if allowed_origins else None
    return OriginPolicy(same=same_origin, allowed=allowed)


def _is_same_origin(origin: Origin, *, host_header: str, tls: bool) -> bool:
    try:
        return origin == server_origin(host_header=host_header, tls=tls)
    except ValueError:
        return False


def _split(text: str) -> SplitResult:
    if any(character <= " " or character >= "\x7f" for character in text):
        raise ValueError(f"{text!r} contains invalid URL characters")
    return urlsplit(text)


def _port(url: SplitResult, *, scheme: str) -> int:
    """Return the port, defaulting to 80 or 443. A trailing colon is an error."""
    try:
        port = url.port
    except ValueError as error:
        raise ValueError(f"{url.geturl()!r} has an invalid port") from error
    if url.netloc.endswith(":"):
        raise ValueError(f"{url.geturl()!r} has an empty port")
    return DEFAULT_PORTS[scheme] if port is None else port
