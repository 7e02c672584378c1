"""TLS connections to a server: from a client, or from a second server over a route, a gateway or a leafnode."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.leafnode_peer import leaf_port
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server

LINKS = ("route", "gateway", "leafnode")


@asynccontextmanager
async def linked_pair(
    kinds: tuple[ServerKind, ServerKind],
    link: str,
    *,
    listening: str,
    dialing: str,
    listening_top: str = "",
    dialing_top: str = "",
) -> AsyncIterator[tuple[Server, Server]]:
    """Start a listening server and one that dials it, without waiting for the link. `*_top` are top-level lines."""
    first = {
        "route": cluster_config(more=listening),
        "gateway": gateway_config(name="A", more=listening),
        "leafnode": f'leafnodes {{ listen: "127.0.0.1:-1"\n{listening} }}',
    }[link]
    async with running_server(kinds[0], config=f"{first}\n{listening_top}") as listener:
        if link == "route":
            second = cluster_config(routes=(listener.port("cluster"),), more=dialing)
        elif link == "gateway":
            second = gateway_config(name="B", remotes={"A": await gateway_port(listener)}, more=dialing)
        else:
            second = f'leafnodes {{ remotes: [{{ url: "tls://127.0.0.1:{leaf_port(listener)}"\n{dialing} }}] }}'
        async with running_server(kinds[1], config=f"{second}\n{dialing_top}") as dialer:
            yield listener, dialer


async def assert_linked(listener: Server, dialer: Server) -> None:
    """Wait until a message gets from the dialing server to the listening one."""
    async with connected_client(listener) as subscriber, connected_client(dialer) as publisher:
        await wait_for_delivery(publisher, subscriber, "linked")


async def is_admitted(server: Server, context: ssl.SSLContext) -> bool:
    """Return whether a client with this TLS context gets a PONG."""
    with suppress(trio.BrokenResourceError):
        async with raw_client(server, tls=context) as client:
            await client.send(b'CONNECT {"verbose":false}\r\nPING\r\n')
            return await client.next_item() == b"PONG\r\n"
    return False
