"""Sans-IO record of the servers behind one configured route URL.

A name may stand for one server, with an IPv4 and an IPv6 address, or for a whole cluster that includes this server.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

SELF: Final = ""
"""Takes the place of a server ID at this server's own addresses."""


class RouteAddresses:
    """The current addresses of a URL's host, and the server that is connected at each."""

    def __init__(self) -> None:
        self._resolved: Sequence[str] = ()
        self._servers: dict[str, str] = {}

    def on_resolved(self, ips: Sequence[str]) -> list[str]:
        """Replace the addresses and return those to dial. A connected server stays connected without its record."""
        self._resolved = ips
        self._servers = {ip: server for ip, server in self._servers.items() if server != SELF or ip in ips}
        return [ip for ip in ips if ip not in self._servers]

    def on_reached(self, ip: str, server_id: str) -> None:
        self._servers[ip] = server_id

    def on_lost(self, ip: str) -> None:
        del self._servers[ip]

    @property
    def server_id(self) -> str | None:
        """A connected server; else `SELF` if the URL leads nowhere else; else None."""
        if peers := set(self._servers.values()) - {SELF}:
            return min(peers)
        return SELF if self._servers and not self.unreached else None

    @property
    def unreached(self) -> list[str]:
        """The addresses of servers that are not connected. Of IPv4 and IPv6, only the one that works better counts."""
        families = ([ip for ip in self._resolved if (":" in ip) == is_ipv6] for is_ipv6 in (False, True))
        return min((sorted(set(ips) - self._servers.keys()) for ips in families if ips), key=len, default=[])
