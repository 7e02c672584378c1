"""A stream that exists does not get "no responders" while a role of its node restarts."""

import os
import signal
from contextlib import AsyncExitStack

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server

CIDS_PER_ROUTER = 10**12
ROUTERS = 2
NO_RESPONDERS = b"NATS/1.0 503"


async def connect_to_router(stack: AsyncExitStack, server: Server, user: str, *, number: int) -> JetStreamClient:
    """The kernel chooses the router of a connection, and the client ID shows which it was."""

    async def try_connect() -> JetStreamClient | None:
        client = await stack.enter_async_context(raw_client(server))
        if client.info["client_id"] // CIDS_PER_ROUTER % ROUTERS != number - 1:
            return None
        await client.connect(headers=True, no_responders=True, user=user, **{"pass": user})
        return await JetStreamClient(client).open()

    return await eventually(try_connect)


async def publish_until_acknowledged(js: JetStreamClient) -> None:
    """A request that was on its way to the killed process is lost, so this does not wait for each response."""
    with trio.fail_after(20):
        while True:
            await js.send("ORDERS.new")
            with trio.move_on_after(0.02):
                response = await js.client.expect_message()
                assert not response.header.startswith(NO_RESPONDERS)
                assert response.json()["seq"] > 20
                return


async def test_requests_wait_for_a_role_that_restarts(fleet):
    cluster = JetStreamCluster(fleet, 1).start(more=f"fleet {{ routers: {ROUTERS} }}")
    await cluster.seed()
    server = fleet["n1"]
    for role, routers in (("nf-jetstream", (1, 2)), ("nf-router", (2,))):
        async with AsyncExitStack() as stack:
            clients = [await connect_to_router(stack, server, cluster.user, number=number) for number in routers]
            os.kill(server.role_pid(role), signal.SIGKILL)
            async with trio.open_nursery() as nursery:
                for js in clients:
                    nursery.start_soon(publish_until_acknowledged, js)
        async with AsyncExitStack() as stack:
            js = await connect_to_router(stack, server, cluster.user, number=1)
            assert (await js.publish("ORDERS.new"))["seq"] > 20
            with trio.fail_after(2):
                assert (await js.request("nobody")).header.startswith(NO_RESPONDERS)
