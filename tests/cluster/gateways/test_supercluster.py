"""All-to-all traffic in two clusters of two servers with route pools, mixing natsfleet and nats-server."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import pytest

from tests.kit.clusters import PAIRS, pair_name
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_port
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.servers import ServerKind
from tests.kit.superclusters import (
    USERS,
    ClusterNode,
    Supercluster,
    open_client,
    read_until_pong,
    supercluster,
    wait_for_full_mesh,
)

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
HEADER = b"NATS/1.0\r\nA: b\r\n\r\n"
ROUNDS = 10


def list_nodes(clusters: Supercluster) -> list[ClusterNode]:
    return [node for nodes in clusters for node in nodes]


@pairs
async def test_messages_reach_every_server_once(kinds: Kinds) -> None:
    async with supercluster(kinds) as clusters, AsyncExitStack() as stack:
        for user in USERS:
            clients = [await stack.enter_async_context(open_client(node.server, user)) for node in list_nodes(clusters)]
            for client in clients:
                await client.send(b"SUB all.> 1\r\n")
            await wait_for_full_mesh(clients)
            for publisher in clients:
                await publisher.send(b"PUB all.a 1\r\n1\r\nPUB all.b re.ply 1\r\n2\r\n")
                size = len(HEADER)
                await publisher.send(b"HPUB all.c re.ply %d %d\r\n%s3\r\n" % (size, size + 1, HEADER))
                for client in clients:
                    await client.expect(b"MSG all.a 1 1\r\n1\r\nMSG all.b 1 re.ply 1\r\n2\r\n")
                    await client.expect(b"HMSG all.c 1 re.ply %d %d\r\n%s3\r\n" % (size, size + 1, HEADER))
            for client in clients:
                assert await read_until_pong(client) == []


@pairs
async def test_queue_group_fails_over_to_remote_cluster(kinds: Kinds) -> None:
    async with supercluster(kinds) as clusters:
        clients = [node.client for node in list_nodes(clusters)]
        for home, away in (clusters, clusters[::-1]):
            own, others = [node.client for node in home], [node.client for node in away]
            for client in clients:
                await client.send(b"SUB job group 1\r\n")
            await wait_for_full_mesh(clients)
            await publish_to_queue(own, own)
            assert await read_until_pong(others[0]) == await read_until_pong(others[1]) == []
            # The remaining local member receives the messages from both local servers.
            await own[0].send(b"UNSUB 1\r\n")
            await wait_for_full_mesh(clients)
            assert await publish_to_queue(own, own) == {1}
            assert await read_until_pong(others[0]) == await read_until_pong(others[1]) == []
            await own[1].send(b"UNSUB 1\r\n")
            await wait_for_full_mesh(clients)
            await publish_to_queue(own, others)
            # Once a local member returns, the remote cluster receives no more messages.
            await own[0].send(b"SUB job group 1\r\n")
            await wait_for_full_mesh(clients)
            assert await publish_to_queue(own, own) == {0}
            for client in clients:
                await client.send(b"UNSUB 1\r\n")
                await read_until_pong(client)
            await wait_for_full_mesh(clients)


async def publish_to_queue(publishers: list[RawClient], members: list[RawClient]) -> set[int]:
    """Publish from each client, assert exactly-once delivery, and return the indexes of the members that received
    messages.
    """
    expected = sorted(b"%d.%d" % (index, number) for index in range(len(publishers)) for number in range(ROUNDS))
    for index, publisher in enumerate(publishers):
        for number in range(ROUNDS):
            await publisher.send(b"PUB job 3\r\n%d.%d\r\n" % (index, number))
    received: list[tuple[int, bytes]] = []

    async def all_delivered() -> bool:
        for index, member in enumerate(members):
            received.extend((index, item.split(b"\r\n")[1]) for item in await read_until_pong(member))
        return len(received) >= len(expected)

    await eventually(all_delivered, what="all messages to be delivered")
    assert sorted(payload for _, payload in received) == expected
    return {index for index, _ in received}


@pairs
async def test_request_reply_between_all_servers(kinds: Kinds) -> None:
    """Covers both a new inbox subscription and one whose interest has already propagated."""
    async with supercluster(kinds) as clusters:
        clients = [node.client for node in list_nodes(clusters)]
        for index, client in enumerate(clients):
            await client.send(b"SUB svc.%d 1\r\nSUB old.%d.* 2\r\n" % (index, index))
        await wait_for_full_mesh(clients)
        for number, requester in enumerate(clients):
            for index, responder in enumerate(clients):
                new, old = b"new.%d.%d" % (number, index), b"old.%d.%d" % (number, index)
                await requester.send(b"SUB %s 3%d\r\n" % (new, index))
                for inbox, sid in ((new, b"3%d" % index), (old, b"2")):
                    await requester.send(b"PUB svc.%d %s 1\r\n?\r\n" % (index, inbox))
                    await responder.expect(b"MSG svc.%d 1 %s 1\r\n?\r\n" % (index, inbox))
                    size = len(HEADER)
                    await responder.send(
                        b"PUB %s 1\r\n!\r\nHPUB %s %d %d\r\n%s!\r\n" % (inbox, inbox, size, size + 1, HEADER)
                    )
                    await requester.expect(b"MSG %s %s 1\r\n!\r\n" % (inbox, sid))
                    await requester.expect(b"HMSG %s %s %d %d\r\n%s!\r\n" % (inbox, sid, size, size + 1, HEADER))


@pairs
async def test_reply_is_prefixed_while_subscription_is_recent(kinds: Kinds) -> None:
    """Verified through the trace log of the requester's server."""
    async with supercluster(kinds, more="trace: true\n") as clusters:
        for requesting, responding in (clusters, clusters[::-1]):
            requester, [responder, _] = requesting[0], responding
            await responder.client.send(b"SUB svc 1\r\n")
            await wait_for_full_mesh([node.client for node in list_nodes(clusters)])
            await requester.client.send(b"SUB in.* 2\r\nPUB svc in.1 1\r\n?\r\n")
            await complete_request(requester, responder, "in.1")
            assert re.fullmatch(r"_GR_\.\w{6}\.\w{6}\.in\.1", await get_traced_reply(requester, "in.1"))
            inboxes = (f"in.{number}" for number in itertools.count(2))

            async def is_plain(
                requester: ClusterNode = requester, responder: ClusterNode = responder, inboxes: Iterator[str] = inboxes
            ) -> bool:
                inbox = next(inboxes)
                await requester.client.send(b"PUB svc %s 1\r\n?\r\n" % inbox.encode())
                await complete_request(requester, responder, inbox)
                return await get_traced_reply(requester, inbox) == inbox

            await eventually(is_plain, what="a request with a plain reply subject")
            for node in (requester, responder):
                await node.client.send(b"UNSUB 1\r\nUNSUB 2\r\n")
                await read_until_pong(node.client)


async def complete_request(requester: ClusterNode, responder: ClusterNode, inbox: str) -> None:
    """Expect a request with an unprefixed reply subject, respond, and expect the response."""
    await responder.client.expect(b"MSG svc 1 %s 1\r\n?\r\n" % inbox.encode())
    await responder.client.send(b"PUB %s 1\r\n!\r\n" % inbox.encode())
    await requester.client.expect(b"MSG %s 2 1\r\n!\r\n" % inbox.encode())


async def get_traced_reply(node: ClusterNode, inbox: str) -> str:
    """Return the reply subject that the server sent over the gateway."""
    line = re.compile(rf"gid:\d+ - ->> \[RMSG X svc (\S*{re.escape(inbox)}) 1\]")
    found = await eventually(lambda: line.search(node.server.log_text()), what=f"a line about {inbox}")
    return str(found[1])


@pairs
async def test_no_responders_across_gateway(kinds: Kinds) -> None:
    """Covers a subject that never had interest and one whose last remote subscriber has left."""
    async with supercluster(kinds) as clusters:
        clients = [node.client for node in list_nodes(clusters)]
        for client in clients:
            await client.send(b"SUB none 3\r\nPUB nobody none 0\r\n\r\n")
            await client.expect_match(rb"HMSG none 3 .* 503.*")
        for requesting, responding in (clusters, clusters[::-1]):
            subscriber = responding[1].client
            await subscriber.send(b"SUB left 1\r\nSUB left group 2\r\n")
            await wait_for_full_mesh(clients)
            for node in requesting:
                await node.client.send(b"PUB left none 0\r\n\r\n")
                assert {(await subscriber.next_item()).split()[2] for _ in range(2)} == {b"1", b"2"}
            await subscriber.send(b"UNSUB 1\r\nUNSUB 2\r\n")
            await subscriber.ping_pong()
            for node in requesting:

                async def gets_no_responders(client: RawClient = node.client) -> bool:
                    await client.send(b"PUB left none 0\r\n\r\n")
                    return any(b" 503" in item for item in await read_until_pong(client))

                await eventually(gets_no_responders, what="503")


@pairs
async def test_gatewayz_reflects_topology(kinds: Kinds) -> None:
    """Each server has one outbound gateway, which the remote cluster lists as inbound."""
    async with supercluster(kinds) as clusters:
        for index, client in enumerate(node.client for node in list_nodes(clusters)):
            await client.send(b"SUB shown.%d 1\r\nSUB shown group 2\r\n" % index)
        await wait_for_full_mesh([node.client for node in list_nodes(clusters)])
        ids = [{await server_id(node): node for node in nodes} for nodes in clusters]
        for (own, others), far in (((ids[0], ids[1]), "G1"), ((ids[1], ids[0]), "G0")):
            pages = {
                name: await eventually(partial(get_settled_gatewayz, node), what=far) for name, node in own.items()
            }
            inbound_at: dict[str, str] = {}
            for other, node in others.items():
                for row in (await get_gatewayz(node))["inbound_gateways"].get(get_cluster_name(own), ()):
                    assert row["connection"]["name"] not in inbound_at, "duplicate outbound gateway"
                    inbound_at[row["connection"]["name"]] = other
            for name, page in pages.items():
                outbound = page["outbound_gateways"][far]
                assert set(page["outbound_gateways"]) == {far}
                assert inbound_at[name] == outbound["connection"]["name"]
                assert re.fullmatch(r"\d.*s", outbound["connection"]["rtt"]), outbound
                [account] = outbound["accounts"]
                assert (account["name"], account["interest_mode"]) == ("X", "Interest-Only")
                assert account["num_queue_subs"] == 1
        for node in list_nodes(clusters):
            assert (await get(node.server, "/healthz")).json() == {"status": "ok"}
            assert "Slow Consumer" not in node.server.log_text() and "[ERR]" not in node.server.log_text()


def get_cluster_name(nodes: dict[str, ClusterNode]) -> str:
    [name] = {node.cluster for node in nodes.values()}
    return name


async def server_id(node: ClusterNode) -> str:
    return str((await get(node.server, "/varz")).json()["server_id"])


async def get_gatewayz(node: ClusterNode) -> Any:
    """Fetch /gatewayz with the remote interest in account X."""
    return (await get(node.server, "/gatewayz?acc_name=X")).json()


async def get_settled_gatewayz(node: ClusterNode) -> Any:
    """Return /gatewayz once it lists exactly two plain subscriptions and one queue group, otherwise None."""
    page = await get_gatewayz(node)
    [outbound] = page["outbound_gateways"].values()
    return page if outbound["accounts"][0]["num_subs"] == 3 else None


@pairs
async def test_gateway_urls_are_gossiped(kinds: Kinds) -> None:
    """Servers gossip remote gateways over routes, and their own cluster's URLs over gateways."""
    async with supercluster(kinds) as (first, second):
        # The second cluster is configured with one URL of the first. /varz lists only configured gateways.
        expected = {f"127.0.0.1:{await gateway_port(node.server)}" for node in first}
        for node in second:

            async def is_known(node: ClusterNode = node) -> bool:
                [gateway] = (await get(node.server, "/varz")).json()["gateway"]["gateways"]
                return gateway["name"] == "G0" and set(gateway["urls"]) == expected

            await eventually(is_known, what=f"all of {expected}")
