"""Addresses advertised to clients.

`connect_urls` lists this server's addresses before those of its peers. Host names are never resolved.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from natsfleet.shared.config.urls import join_host_port

PORT_MAX: Final = 65_535
_WILDCARD_HOSTS: Final = ("0.0.0.0", "::")


def local_urls(
    *, host: str, port: int, advertise: str = "", interface_addresses: Iterable[str] = ()
) -> tuple[str, ...]:
    """Return every `host:port` at which this server is reachable.

    Use `advertise` if set, the externally reachable `interface_addresses` (in order) if bound to a wildcard address,
    and the bind host otherwise.
    """
    if advertise:
        return (join_host_port(*split_host_port(advertise, default_port=port)),)
    if host in _WILDCARD_HOSTS:
        return tuple(join_host_port(address, port) for address in interface_addresses if _is_reachable(address))
    return (join_host_port(host, port),)


def connect_urls(*, local: Iterable[str], learned: Iterable[str] | None) -> tuple[str, ...]:
    """Return INFO's `connect_urls`, deduplicated, with local addresses first. An empty result omits the field.

    `learned` is None until a peer first advertises. After that, local addresses are included even if no peers remain.
    `local` is empty in lame duck mode.
    """
    return () if learned is None else tuple(dict.fromkeys((*local, *learned)))


def advertised_address(*, host: str, port: int, advertise: str = "") -> tuple[str, int]:
    """Return the `host` and `port` fields of INFO."""
    return split_host_port(advertise, default_port=port) if advertise else (host, port)


def split_host_port(text: str, *, default_port: int) -> tuple[str, int]:
    """Parse `host`, `host:port`, `[v6]` or `[v6]:port`; raise ValueError otherwise.

    Port -1 or 0 selects `default_port`.
    """
    text = text.strip()
    bracketed, closed, rest = text.rpartition("]")
    host, colon, port = rest.partition(":")
    if closed:
        host, brackets_valid = bracketed.removeprefix("["), bracketed.startswith("[") and not host
    else:
        brackets_valid = "[" not in host
    if not brackets_valid or ":" in port:
        raise ValueError(f"address {text}: too many colons in address")
    digits = port.removeprefix("-")
    if colon and not (digits.isascii() and digits.isdecimal() and int(digits) <= PORT_MAX):
        raise ValueError(f'invalid port in "{text}": expected a number up to {PORT_MAX}')
    number = int(port) if colon else 0
    return host, number if number > 0 else default_port


def _is_reachable(address: str) -> bool:
    """Return whether `address` is unicast and neither loopback nor link-local."""
    # Lazy import: only needed when bound to a wildcard address.
    from ipaddress import ip_address

    try:
        ip = ip_address(address.partition("%")[0])
    except ValueError:
        return False
    return (
        not (ip.is_unspecified or ip.is_loopback or ip.is_multicast or ip.is_link_local)
        and str(ip) != "255.255.255.255"
    )
