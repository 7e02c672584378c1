"""Traffic between a leafnode of one cluster and a client of another, mixing natsfleet and nats-server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tests.kit.clusters import connected_client
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.leafnode_peer import leaf_port
from tests.kit.raw_client import RawClient
from tests.kit.servers import ServerKind, running_server
from tests.kit.superclusters import wait_for_full_mesh

OURS, REAL = ServerKind.NATSFLEET, ServerKind.NATS_SERVER
Kinds = tuple[ServerKind, ServerKind, ServerKind]
KINDS = [(OURS, OURS, OURS), (OURS, REAL, REAL), (OURS, OURS, REAL), (REAL, OURS, OURS), (REAL, REAL, OURS)]
"""Server kinds of the hub, its leafnode and the remote cluster."""

LEAFNODES = 'leafnodes { listen: "127.0.0.1:-1" }\naccounts { SYS {} }\nsystem_account: SYS\n'
CLIENT_OPTIONS = {"headers": True, "no_responders": True}


def kinds_name(kinds: object) -> str:
    """Format a test ID as `hub-leaf-far`."""
    assert isinstance(kinds, tuple)
    return "-".join(kind.value for kind in kinds)


topologies = pytest.mark.parametrize("kinds", KINDS, ids=kinds_name)


@asynccontextmanager
async def open_topology(kinds: Kinds) -> AsyncIterator[tuple[RawClient, RawClient, RawClient]]:
    """Yield clients of the hub, its leafnode and the remote cluster once they can reach each other."""
    async with running_server(kinds[0], config=gateway_config(name="G0") + LEAFNODES) as hub:
        remote = f'leafnodes {{ remotes: [ {{ urls: ["nats://127.0.0.1:{leaf_port(hub)}"] }} ] }}\n'
        far_config = gateway_config(name="G1", remotes={"G0": await gateway_port(hub)})
        async with (
            running_server(kinds[1], config=remote) as leaf,
            running_server(kinds[2], config=far_config) as far,
            connected_client(hub, **CLIENT_OPTIONS) as at_hub,
            connected_client(leaf, **CLIENT_OPTIONS) as at_leaf,
            connected_client(far, **CLIENT_OPTIONS) as at_far,
        ):
            clients = at_hub, at_leaf, at_far
            await wait_for_full_mesh(clients)
            yield clients


@topologies
async def test_publish_between_leafnode_and_gateway(kinds: Kinds) -> None:
    async with open_topology(kinds) as clients:
        _, leaf, far = clients
        await leaf.subscribe("to.leaf.*", sid="1")
        await far.subscribe("to.far.>", sid="2")
        await wait_for_full_mesh(clients)
        await far.send(b"PUB to.leaf.1 rep 1\r\na\r\nHPUB to.leaf.2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await leaf.expect(b"MSG to.leaf.1 1 rep 1\r\na\r\nHMSG to.leaf.2 1 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await leaf.send(b"PUB to.far.1 rep 1\r\na\r\nHPUB to.far.2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await far.expect(b"MSG to.far.1 2 rep 1\r\na\r\nHMSG to.far.2 2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")


@topologies
async def test_request_reply_between_leafnode_and_gateway(kinds: Kinds) -> None:
    async with open_topology(kinds) as clients:
        _, leaf, far = clients
        for requester, responder in ((leaf, far), (far, leaf)):
            await responder.subscribe("svc", sid="1", queue="g")
            await wait_for_full_mesh(clients)
            await requester.send(b"SUB inbox.> 7\r\nPUB svc inbox.1 1\r\n?\r\n")
            await responder.expect(b"MSG svc 1 inbox.1 1\r\n?\r\n")
            await responder.send(b"PUB inbox.1 1\r\n!\r\n")
            await requester.expect(b"MSG inbox.1 7 1\r\n!\r\n")
            await responder.send(b"UNSUB 1\r\n")
            await requester.send(b"UNSUB 7\r\n")
            await wait_for_full_mesh(clients)


@topologies
async def test_queue_group_prefers_leafnode_over_gateway(kinds: Kinds) -> None:
    async with open_topology(kinds) as clients:
        hub, leaf, far = clients
        await leaf.subscribe("job", sid="1", queue="workers")
        await far.subscribe("job", sid="2", queue="workers")
        await wait_for_full_mesh(clients)
        for _ in range(10):
            await hub.send(b"PUB job 1\r\n1\r\n")
            await leaf.expect(b"MSG job 1 1\r\n1\r\n")
            await far.send(b"PUB job 1\r\n2\r\n")
            await far.expect(b"MSG job 2 1\r\n2\r\n")
        await leaf.send(b"UNSUB 1\r\n")
        await wait_for_full_mesh(clients)
        await hub.send(b"PUB job 1\r\n3\r\n")
        await far.expect(b"MSG job 2 1\r\n3\r\n")
        await leaf.send(b"PUB job 1\r\n4\r\n")
        await far.expect(b"MSG job 2 1\r\n4\r\n")
