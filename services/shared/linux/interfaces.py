"""The addresses of this machine's network interfaces, in the kernel's order."""

from __future__ import annotations

import array
import fcntl
import socket
import struct
from typing import Final

_SIOCGIFCONF: Final = 0x8912
_IFCONF: Final = struct.Struct("iP")
"""The size and address of a buffer."""
_IFREQ: Final = struct.Struct(f"16s4x4s{2 * struct.calcsize('P')}x")
"""An interface's label and one of its IPv4 addresses."""


def local_hosts() -> list[str]:
    """Return each interface's IPv4 and then IPv6 addresses, skipping unreadable ones."""
    return [host for hosts in hosts_by_interface().values() for host in hosts]


def hosts_by_interface() -> dict[str, list[str]]:
    """Return the addresses of every interface, also of those that have none."""
    ipv4, ipv6 = _ipv4_hosts(), _ipv6_hosts()
    return {name: [*ipv4.get(name, ()), *ipv6.get(name, ())] for _, name in socket.if_nameindex()}


def _ipv4_hosts() -> dict[str, list[str]]:
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            size, _ = _IFCONF.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, _IFCONF.pack(0, 0)))
            table = array.array("B", bytes(size))
            size, _ = _IFCONF.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, _IFCONF.pack(size, table.buffer_info()[0])))
    except OSError:
        return {}
    hosts: dict[str, list[str]] = {}
    for label, address in _IFREQ.iter_unpack(table[:size]):
        name = label.partition(b"\0")[0].partition(b":")[0].decode(errors="surrogateescape")
        hosts.setdefault(name, []).append(socket.inet_ntoa(address))
    return hosts


def _ipv6_hosts() -> dict[str, list[str]]:
    hosts: dict[str, list[str]] = {}
    try:
        with open("/proc/net/if_inet6", encoding="ascii") as table:
            for line in table:
                digits, *_, name = line.split()
                hosts.setdefault(name, []).append(socket.inet_ntop(socket.AF_INET6, bytes.fromhex(digits)))
    except (OSError, ValueError):
        return {}
    return hosts
