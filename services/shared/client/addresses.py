"""Parses the server URLs of a tool. No error repeats a URL's credentials."""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import unquote

from services.shared.client.errors import CommandError

DEFAULT_PORT: Final = 4222
_HOST_PORT: Final = re.compile(r"(?:\[([0-9A-Za-z:.%]+)\]|([\w.-]+))(?::([0-9]{1,5}))?/?")


class Address(NamedTuple):
    """A server. Its certificate must be valid for `tls_name`."""

    scheme: str
    host: str
    port: int
    tls_name: str

    def __str__(self) -> str:
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"


class ServerList(NamedTuple):
    """`login` is the token, or the user and password, of the first URL that has any."""

    addresses: list[Address]
    login: list[str]

    def __str__(self) -> str:
        return ",".join(map(str, self.addresses))


def parse_urls(urls: str) -> ServerList:
    """Parse comma-separated URLs. Raise CommandError if one is invalid."""
    addresses, logins = [], []
    for url in urls.split(","):
        scheme, separator, rest = url.strip().partition("://")
        scheme, rest = (scheme.lower(), rest) if separator else ("nats", scheme)
        if scheme not in ("nats", "tls"):
            raise CommandError("a server URL must start with nats:// or tls://")
        login, _, host_port = rest.rpartition("@")
        if (found := _HOST_PORT.fullmatch(host_port)) is None or not 0 < int(found[3] or DEFAULT_PORT) < 1 << 16:
            raise CommandError("a server URL is not [USER:PASSWORD@]HOST[:PORT]; write a comma in a password as %2C")
        host = found[1] or found[2]
        addresses.append(Address(scheme, host, int(found[3] or DEFAULT_PORT), host))
        logins += [[unquote(part) for part in login.split(":", 1)]] if login else []
    return ServerList(addresses, logins[0] if logins else [])
