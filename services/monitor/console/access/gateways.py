"""Finds a container's gateways, from whose addresses an engine forwards the connections to a published port."""

from __future__ import annotations

import sys
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path


def list_gateways() -> set[str]:
    """Return the next hops in the routing tables of this network namespace. Raise OSError."""
    ipv4, ipv6 = Path("/proc/net/route"), Path("/proc/net/ipv6_route")
    # The kernel prints an IPv4 address as a number in the machine's byte order, and an IPv6 address as bytes.
    numbers = (int(line.split()[2], 16) for line in ipv4.read_text().splitlines()[1:])
    lines = ipv6.read_text().splitlines() if ipv6.exists() else []
    return {
        *(str(IPv4Address(number.to_bytes(4, sys.byteorder))) for number in numbers),
        *(str(IPv6Address(bytes.fromhex(line.split()[4]))) for line in lines),
    }
