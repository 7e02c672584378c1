"""The clients of a leafnode, and of a node's further routers, do not miss new streams and subscriptions."""

import json
import os
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from tests.cluster.supervisor.test_multiple_routers import connect_to_each_router
from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.fault_proxy import BlockedDirection, fault_proxy_to
from tests.kit.jetstream import jetstream_client
from tests.kit.leafnode_peer import leaf_peer, leaf_port
from tests.kit.servers import ServerKind, running_server

HUB = """
server_name: hub
jetstream { store_dir: $FOLDER/js, domain: hub }
leafnodes { listen: "127.0.0.1:-1", compression: off }
"""


@asynccontextmanager
async def hub_and_leafnode():
    async with running_server(ServerKind.NATSFLEET, config=HUB) as hub, fault_proxy_to(leaf_port(hub)) as proxy:
        proxy.record()
        remote = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{proxy.port}", compression: off }}] }}'
        async with running_server(ServerKind.NATSFLEET, config=remote) as leaf:
            async with connected_client(leaf) as near, connected_client(hub) as far:
                await wait_for_delivery(near, far, "linked")
            yield hub, leaf, proxy


@asynccontextmanager
async def stopped(server, role):
    pid = server.role_pid(role)

    def have_all_threads_stopped():
        return all("(stopped)" in status.read_text() for status in Path(f"/proc/{pid}/task").glob("*/status"))

    os.kill(pid, signal.SIGSTOP)
    try:
        await eventually(have_all_threads_stopped)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


async def release_after_check(proxy, number):
    await eventually(lambda: proxy.has_carried(b"CTL CHECK %d " % number), what="the leafnode's check")
    proxy.unblock(blackhole_existing=False)


async def test_leafnode_asks_its_hub_before_a_message_has_no_receiver():
    async with hub_and_leafnode() as (hub, leaf, proxy), jetstream_client(hub) as admin, jetstream_client(leaf) as js:
        await admin.create_stream_when_ready("FIRST")
        proxy.block(BlockedDirection.TO_DIALER)
        await admin.create_stream("S")
        await js.send("S.a", b"request")
        await release_after_check(proxy, 1)
        assert (await js.client.expect_message()).json()["seq"] == 1

        # The client has changed a stream, under a domain's prefix, so a message without a reply subject waits too.
        proxy.block(BlockedDirection.TO_DIALER)
        await js.send("$JS.hub.API.STREAM.UPDATE.S", json.dumps({"name": "S", "subjects": ["new"]}).encode())

        async def is_updated():
            return (await admin.api("STREAM.INFO.S"))["config"]["subjects"] == ["new"]

        await eventually(is_updated)
        await admin.wait_for_stream_interest("new")
        await js.client.send(b"PUB new 5\r\nplain\r\n")
        await release_after_check(proxy, 2)
        await admin.wait_for_messages("S", 2)

        assert b"503" in (await js.request("nobody")).header


async def test_pong_follows_the_other_routers_knowledge_of_a_subscription():
    async with (
        running_server(ServerKind.NATSFLEET, config="fleet { routers: 2 }") as server,
        connect_to_each_router(server, routers=2) as clients,
    ):
        await wait_for_delivery(clients[1], clients[2], "linked")
        for number in range(100):
            subscriber, publisher = clients[1 + number % 2], clients[2 - number % 2]
            await subscriber.subscribe(f"new.{number}", sid=f"n{number}")
            await publisher.publish(f"new.{number}", b"m")
            assert (await subscriber.expect_message()).subject == f"new.{number}"

        async with stopped(server, "nf-router-2"):
            started_at = trio.current_time()
            await clients[1].subscribe("late", sid="late")
            assert trio.current_time() - started_at > 0.4


async def test_further_router_asks_the_first_before_a_request_has_no_responders():
    async with (
        running_server(ServerKind.NATSFLEET, config="fleet { routers: 2 }") as server,
        connect_to_each_router(server, routers=2) as clients,
    ):
        await wait_for_delivery(clients[1], clients[2], "linked")
        await clients[2].connect(headers=True, no_responders=True)
        await clients[2].subscribe("inbox")
        async with stopped(server, "nf-router"):
            started_at = trio.current_time()
            await clients[2].send(b"PUB service inbox 0\r\n\r\n")
            assert b"503" in (await clients[2].expect_message()).header
            assert trio.current_time() - started_at > 0.4


async def test_checks_over_the_limit_of_a_leafnode_wait_for_the_peers_too():
    """A cluster of leafnodes sends one for each stream that it hands over, to keep what it republishes in order."""
    count = 150
    async with running_server(ServerKind.NATSFLEET, config=HUB) as top, fault_proxy_to(leaf_port(top)) as proxy:
        config = f'leafnodes {{ listen: "127.0.0.1:-1", remotes: [{{ url: "nats://127.0.0.1:{proxy.port}" }}] }}'
        async with running_server(ServerKind.NATSFLEET, config=config) as hub, leaf_peer(hub) as leaf:
            async with connected_client(hub) as near, connected_client(top) as far:
                await wait_for_delivery(near, far, "linked")
            await leaf.join("site", confirms_interest=True)
            proxy.block(BlockedDirection.TO_DIALER)
            await leaf.send(b"".join(b"CTL CHECK %d 1\r\n" % (number + 1) for number in range(count)))
            assert not [line for line in await leaf.read_until_pong() if line.startswith(b"CTL DONE")]
            proxy.unblock(blackhole_existing=False)
            answers = set()
            while len(answers) < count:
                if (line := await leaf.line()).startswith(b"CTL DONE"):
                    answers.add(line)
