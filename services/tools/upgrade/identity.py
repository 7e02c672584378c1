"""Checks that a monitoring URL belongs to the process or container that an upgrade is about to stop."""

from __future__ import annotations

import ipaddress
import json
import re
import sys
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from services.shared.client.errors import CommandError
from services.tools.upgrade.deployment import Node, Varz

_LISTENING: Final = "0A"
_WORD_DIGITS: Final = 8


class Listener(NamedTuple):
    """A listening socket. `host` is an address at which it can be reached on its own machine."""

    host: str
    port: int


def parse_varz(text: str) -> Varz:
    """Return nothing for a text that is no JSON object."""
    try:
        varz = json.loads(text)
    except ValueError:
        return {}
    return varz if isinstance(varz, dict) else {}  # type: ignore[return-value]


def parse_listeners(tables: str, descriptors: Iterable[str]) -> list[Listener]:
    """Return a process's listening sockets, from `/proc/PID/net/tcp*` and the targets of the links in `/proc/PID/fd`."""
    inodes = {found[1] for target in descriptors if (found := re.fullmatch(r"socket:\[(\d+)\]", target))}
    listeners = []
    for fields in map(str.split, tables.splitlines()):
        if len(fields) > 9 and fields[3] == _LISTENING and fields[9] in inodes:
            digits, _, port = fields[1].partition(":")
            words = (digits[at : at + _WORD_DIGITS] for at in range(0, len(digits), _WORD_DIGITS))
            address = ipaddress.ip_address(b"".join(int(word, 16).to_bytes(4, sys.byteorder) for word in words))
            host = f"[{address}]" if address.version == 6 else str(address)
            listeners.append(Listener("127.0.0.1" if address.is_unspecified else host, int(port, 16)))
    return listeners


def check_owner(node: Node, varz: Varz, listeners: Iterable[Listener], fetch_on_host: Callable[[], str]) -> None:
    """Raise CommandError unless the server that has sent `varz` is the one that has these sockets.

    The URL may lead through a proxy, and nodes on other hosts use the same port. So the process's own monitoring port
    is asked for its server ID, unless that is HTTPS, whose certificate is not valid for a local address.
    """
    port = varz.get("http_port") or varz.get("https_port")
    if all(each.port != port for each in listeners):
        raise mismatch(node, varz)
    if varz.get("http_port") and parse_varz(fetch_on_host()).get("server_id") != varz["server_id"]:
        raise mismatch(node, varz)


def mismatch(node: Node, varz: Varz) -> CommandError:
    """Return the error for a URL that belongs to another node."""
    name = varz.get("server_name")
    return CommandError(f"{node.monitor_url} is the URL of server {name!r}, which is not {node.handle}")
