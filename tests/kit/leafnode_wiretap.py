"""A hub and a leafnode connected through a wiretap."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from tests.kit.clusters import PAIRS, pair_name
from tests.kit.leafnode_peer import leaf_port
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.wiretap import Edit, Wiretap, pass_through, wiretap

HUB = 'server_name: hub\nleafnodes { listen: "127.0.0.1:-1" }\n'
PERMISSIONS_CONFIG = """
accounts { X { users: [
    { user: x, password: p }
    { user: limited, password: p, permissions {
        publish: { allow: ["out.>", "shared"], deny: "out.secret" }, subscribe: { allow: ["in.>", "shared"] }
    } }
] } }
no_auth_user: x
"""
"""Hub configuration that restricts what a leafnode logged in as `limited` may publish and subscribe to."""

parametrize_hub_and_leaf = pytest.mark.parametrize(
    "kinds", [*PAIRS, (ServerKind.NATS_SERVER, ServerKind.NATS_SERVER)], ids=pair_name
)
"""Parametrizes `kinds` as (hub, leafnode). The pair of two nats-servers validates the test's expectations."""


def leaf_config(port: int, *, user: str = "", more: str = "", remote: str = "", name: str = "leaf") -> str:
    """Return configuration for a leafnode that dials one hub and ignores discovered servers.

    `remote` is added to its remote entry.
    """
    login = f"{user}:p@" if user else ""
    entry = f'{{ url: "nats://{login}127.0.0.1:{port}", ignore_discovered_servers: true\n{remote} }}'
    return f"server_name: {name}\nleafnodes {{ reconnect: '100ms'\nremotes: [ {entry} ] }}\n{more}"


@asynccontextmanager
async def tapped_leaf(
    kinds: tuple[ServerKind, ServerKind],
    *,
    hub: str = HUB,
    leaf: str = "",
    remote: str = "",
    user: str = "",
    edit: Edit = pass_through,
    **options: Any,
) -> AsyncIterator[tuple[Server, Server, Wiretap]]:
    """Yield the hub, the leafnode and the wiretap, with compression off. `options` apply to both servers."""
    async with (
        running_server(kinds[0], config=hub, **options) as hub_server,
        wiretap(leaf_port(hub_server), edit=edit) as wire,
    ):
        config = leaf_config(wire.port, user=user, more=leaf, remote=f"compression: off\n{remote}")
        async with running_server(kinds[1], config=config, **options) as leaf_server:
            yield hub_server, leaf_server, wire
