"""A supercluster of two two-server clusters, with route pools and a gateway on every server."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

ACCOUNTS = """
accounts {
    X { users: [{user: x, password: x}] }
    Y { users: [{user: y, password: y}] }
    OWN { users: [{user: own, password: own}] }
    $SYS { users: [{user: s, password: s}] }
}
no_auth_user: x
"""
"""X and Y use different pooled routes, and OWN has a dedicated route."""

USERS = ("x", "y", "own")
POOL = "pool_size: 3, accounts: [OWN]"
ROUTES_PER_PEER = 5
"""The pool, and dedicated routes for OWN and the system account."""
MESH_TIMEOUT_S = 20.0
_probe_ids = itertools.count()


@dataclass(frozen=True, kw_only=True)
class ClusterNode:
    """A server, its cluster name, and a client in account X with headers and no-responders enabled."""

    cluster: str
    server: Server
    client: RawClient


Supercluster = tuple[list[ClusterNode], list[ClusterNode]]


@asynccontextmanager
async def supercluster(kinds: tuple[ServerKind, ServerKind], *, more: str = "") -> AsyncIterator[Supercluster]:
    """Run the clusters G0 and G1, each with two servers of one kind.

    G1 is configured with the address of one G0 server.
    """
    async with AsyncExitStack() as stack:
        clusters: list[list[ClusterNode]] = []
        remotes: dict[str, int] = {}
        for index, kind in enumerate(kinds):
            name, routes = f"G{index}", ()
            nodes: list[ClusterNode] = []
            for number in range(2):
                config = (
                    gateway_config(name=name, remotes=remotes)
                    + cluster_config(name=name, routes=routes, more=POOL)
                    + f"server_name: {name}-{number}\n{ACCOUNTS}{more}"
                )
                server = await stack.enter_async_context(running_server(kind, config=config, monitoring=True))
                routes = routes or (server.port("cluster"),)
                client = await stack.enter_async_context(open_client(server))
                nodes.append(ClusterNode(cluster=name, server=server, client=client))
            await _wait_for_routes(nodes)
            clusters.append(nodes)
            remotes = {name: await gateway_port(nodes[-1].server)}
        await wait_for_full_mesh([node.client for nodes in clusters for node in nodes])
        yield clusters[0], clusters[1]


async def _wait_for_routes(nodes: Sequence[ClusterNode]) -> None:
    """Wait until every route is connected.

    nats-server can count a subscription twice if it is made while a route connects. It then never withdraws that
    interest from its gateways.
    """

    async def are_connected() -> bool:
        pages = [(await get(node.server, "/routez")).json() for node in nodes]
        return all(page["num_routes"] == ROUTES_PER_PEER for page in pages)

    await eventually(are_connected, within_s=MESH_TIMEOUT_S, what="all routes")


@asynccontextmanager
async def open_client(server: Server, user: str = "x") -> AsyncIterator[RawClient]:
    """Connect a client as `user`, with headers and no-responders enabled."""
    async with connected_client(server, user=user, headers=True, no_responders=True, **{"pass": user}) as client:
        yield client


async def wait_for_full_mesh(clients: Sequence[RawClient]) -> None:
    """Wait until every client receives messages from every other, then drain the probe messages.

    Each client subscribes to a new subject, so a delivery proves that its earlier interest has propagated too.
    """
    prefixes = [b"probe.%d" % next(_probe_ids) for _ in clients]
    received: list[set[bytes]] = [set() for _ in clients]
    for client, prefix in zip(clients, prefixes, strict=True):
        await client.send(b"SUB %b.* 9999\r\n" % prefix)
        await read_until_pong(client)

    async def all_received() -> bool:
        for index, client in enumerate(clients):
            await client.send(b"".join(b"PUB %b.%d 0\r\n\r\n" % (prefix, index) for prefix in prefixes))
        for client, names in zip(clients, received, strict=True):
            names |= {item.split()[1] for item in await read_until_pong(client)}
        return all(len(names) == len(clients) for names in received)

    await eventually(all_received, within_s=MESH_TIMEOUT_S, what="delivery between all pairs of clients")
    for client in clients:
        await client.send(b"UNSUB 9999\r\n")
        await read_until_pong(client)


async def read_until_pong(client: RawClient) -> list[bytes]:
    """Send PING and return all items received before the PONG."""
    await client.send(b"PING\r\n")
    items: list[bytes] = []
    while (item := await client.next_item()) != b"PONG\r\n":
        assert item, "the server closed the connection"
        items.append(item)
    return items
