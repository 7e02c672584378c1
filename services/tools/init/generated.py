"""The configuration files that are generated from the secrets. They accept a secret's other value during its replacement."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote

from services.shared.identity.nkeys import public_key
from services.tools.init.directory import SecretsDirectory

ROUTE_FILE: Final = "route.password"
EDGE_FILE: Final = "edge.password"
SYSTEM_FILE: Final = "system.nk"
_NAMED_PASSWORD: Final = re.compile(r"(edge-[0-9a-f]{8})\.[0-9a-f]+")


def edge_user(password: str) -> str:
    """Return the user of an edge password. A replacement begins with a name of its own, so that both can be accepted."""
    return found[1] if (found := _NAMED_PASSWORD.fullmatch(password)) else "edge"


def write_routes(hub: SecretsDirectory, addresses: Iterable[str]) -> None:
    """Write `routes.conf` for these HOST:PORT addresses."""
    password, *others = hub.accepted(ROUTE_FILE)
    authorization = {"user": "route", "password": password} | ({"alternate_password": others[0]} if others else {})
    routes = [f"nats://route:{quote(password, safe='')}@{address}" for address in addresses]
    hub.write("routes.conf", format_config(authorization=authorization, routes=routes))


def write_leafnode_users(hub: SecretsDirectory) -> None:
    """Write `leafnodes.conf`."""
    users = [{"user": edge_user(password), "password": password} for password in hub.accepted(EDGE_FILE)]
    hub.write("leafnodes.conf", format_config(authorization={"users": users} if users[1:] else users[0]))


def write_system_users(hub: SecretsDirectory) -> None:
    """Write `system.conf`."""
    hub.write("system.conf", format_config(users=[{"nkey": public_key(seed)} for seed in hub.accepted(SYSTEM_FILE)]))


def format_edge_login(hub: SecretsDirectory) -> str:
    """Return the USER:PASSWORD of an edge site's URLs."""
    password = hub.read(EDGE_FILE)
    return f"{edge_user(password)}:{quote(password, safe='')}"


def format_config(**options: object) -> str:
    """Return these options in the configuration's syntax."""
    return "\n".join(f"{name}: {json.dumps(value, ensure_ascii=False)}" for name, value in options.items())
