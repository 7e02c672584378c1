"""A login of the console or the HTTP API: a role link that the router treats as a client from the visitor's address.

The role sends a `Visitor` and the router a `Verdict`, each as one line of JSON. The client protocol follows.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import Struct

CONSOLE_ROLE: Final = "console"
LINE_BYTES_MAX: Final = 4096
TIMEOUT_S: Final = 5.0
NEEDS_HTTPS: Final = "only over HTTPS"
"""The end of the refusal of a visitor without TLS."""


class Visitor(Struct, frozen=True, kw_only=True):
    """What a role knows of a browser or another HTTP client."""

    ip: str
    port: int = 0
    is_address_known: bool = True
    """False if `ip` may be that of a proxy."""
    is_local: bool = False
    """The browser has proved that it runs on the server's host."""
    tls_version: str = ""
    tls_cipher: str = ""
    certificate_end_s: int = 0
    """The Unix time at which the chain of its client certificate expires, or 0. The router compares it with the time."""
    is_api_caller: bool = False
    """It has come to the HTTP API, whose own listener decides who can reach it."""


class Verdict(Struct, frozen=True):
    """`refusal` says why the visitor could not reach the client port, if that is so."""

    refusal: str = ""


def is_loopback(host: str) -> bool:
    """Return whether an address or a name leads only to this host."""
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def is_in(ip: str, networks: Sequence[str]) -> bool:
    """Return whether an address is in one of the networks. Text that is no address is in none."""
    try:
        return any(ip_address(ip) in ip_network(network) for network in networks)
    except ValueError:
        return False
