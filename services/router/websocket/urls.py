"""Addresses advertised to WebSocket clients.

INFO reports the bound address in `host` and `port`, and the addresses to dial in `connect_urls`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

if TYPE_CHECKING:
    from services.shared.config.options.websocket import WebsocketOptions

_ANY_ADDRESS: Final = frozenset({"0.0.0.0", "::", ""})


class Endpoint(Struct, frozen=True, kw_only=True):
    """A host without brackets, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def info_endpoint(options: WebsocketOptions, *, bound_port: int) -> Endpoint:
    """`host` and `port` of the INFO sent on a WebSocket connection."""
    return Endpoint(host=options.host, port=bound_port)


def connect_urls(options: WebsocketOptions, *, bound_port: int, interface_addresses: Iterable[str]) -> tuple[str, ...]:
    """Return this server's `host:port` entries for `connect_urls`.

    Use `advertise` if set, the externally reachable `interface_addresses` if bound to a wildcard address, and the bind
    host otherwise. Raise ValueError if `advertise` is not `host[:port]`.
    """
    if options.advertise:
        return (str(parse_endpoint(options.advertise, default_port=bound_port)),)
    hosts = interface_addresses if options.host in _ANY_ADDRESS else (options.host,)
    return tuple(str(Endpoint(host=host, port=bound_port)) for host in hosts)


def parse_endpoint(text: str, *, default_port: int) -> Endpoint:
    """Parse `host`, `host:port`, `[ipv6]` or `[ipv6]:port`; raise ValueError otherwise.

    Port 0 or -1 selects `default_port`.
    """
    host, port_text = _split(text)
    if not host:
        raise ValueError(f"address {text!r} has no host")
    if port_text in ("", "0", "-1"):
        return Endpoint(host=host, port=default_port)
    if not (port_text.isascii() and port_text.isdigit() and int(port_text) <= 65_535):
        raise ValueError(f"address {text!r}: port {port_text!r}, expected 1 to 65535")
    return Endpoint(host=host, port=int(port_text))


def _split(text: str) -> tuple[str, str]:
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise ValueError(f"address {text!r}: unbalanced brackets")
        return host, rest[1:]
    if text.count(":") > 1:
        raise ValueError(f"address {text!r}: too many colons in address")
    host, _, port_text = text.partition(":")
    return host, port_text
