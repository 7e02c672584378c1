"""Checks that a monitoring URL belongs to the process or container that an upgrade is about to stop."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.upgrade.deployment import Node, Varz

_LISTENING: Final = "0A"


def parse_varz(text: str) -> Varz:
    """Return nothing for a text that is no JSON object."""
    try:
        varz = json.loads(text)
    except ValueError:
        return {}
    return varz if isinstance(varz, dict) else {}  # type: ignore[return-value]


def parse_listening_ports(tables: str, descriptors: Iterable[str]) -> set[int]:
    """Return the listening ports of a process, from `/proc/PID/net/tcp*` and the targets of the links in `/proc/PID/fd`."""
    inodes = {found[1] for target in descriptors if (found := re.fullmatch(r"socket:\[(\d+)\]", target))}
    ports = set()
    for fields in map(str.split, tables.splitlines()):
        if len(fields) > 9 and fields[3] == _LISTENING and fields[9] in inodes:
            ports.add(int(fields[1].partition(":")[2], 16))
    return ports


def check_owner(node: Node, varz: Varz, ports: set[int], fetch_on_host: Callable[[], str]) -> None:
    """Raise CommandError unless the server that has sent `varz` is the one that listens on these ports.

    The URL may lead through a proxy, and nodes on other hosts use the same port. So the process's own monitoring port
    is asked for its server ID, unless that is HTTPS, whose certificate is not valid for a local address.
    """
    port = varz.get("http_port") or varz.get("https_port")
    if port not in ports:
        raise mismatch(node, varz)
    if varz.get("http_port") and parse_varz(fetch_on_host()).get("server_id") != varz["server_id"]:
        raise mismatch(node, varz)


def mismatch(node: Node, varz: Varz) -> CommandError:
    """Return the error for a URL that belongs to another node."""
    name = varz.get("server_name")
    return CommandError(f"{node.monitor_url} is the URL of server {name!r}, which is not {node.handle}")
