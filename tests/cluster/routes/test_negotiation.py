"""Routes between differently configured servers, mixing natsfleet and nats-server."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

from tests.cluster.routes.test_pools import (
    POOL,
    USERS,
    Kinds,
    get_json,
    get_route_ids,
    pairs,
    pooled_pair,
    reload,
    wait_for_accounts,
    wait_for_routes,
)
from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.servers import ServerKind, running_server

HEADER = b"NATS/1.0\r\nA: b\r\n\r\n"


@pairs
@pytest.mark.parametrize("pins", [0, 1], ids=["seed", "joiner"])
async def test_account_pinned_on_one_side_gets_no_route(kinds: Kinds, pins: int) -> None:
    extra = ["", ""]
    extra[pins] = "accounts: [X]"
    async with pooled_pair(kinds, seed=extra[0], joiner=extra[1]) as servers:
        error_text = 'No route for account "X"'
        for server in servers:
            await wait_for_routes(server, POOL + 1)
        if pins == 1:
            await eventually(lambda: error_text in servers[0].log_text(), what="the error in the log")
        assert set(await get_route_ids(servers[0])) == {"", "$SYS"}
        y = {"user": "y", "pass": "y"}
        async with connected_client(servers[0], **y) as a, connected_client(servers[1], **y) as b:
            await wait_for_delivery(a, b, "there")
            await wait_for_delivery(b, a, "back")
        if kinds[pins] is ServerKind.NATSFLEET:
            await wait_for_accounts(*servers, "x")


async def test_account_passes_messages_at_each_step_of_a_rolling_change_of_its_pin() -> None:
    async with pooled_pair((ServerKind.NATSFLEET, ServerKind.NATSFLEET)) as (seed, joiner):
        steps = [(seed, True, POOL + 1), (joiner, True, POOL + 2), (joiner, False, POOL + 1), (seed, False, POOL + 1)]
        await wait_for_routes(seed, POOL + 1)
        for server, is_pinned, routes in steps:
            urls = (seed.port("cluster"),) if server is joiner else ()
            await reload(server, cluster_config(routes=urls, more="accounts: [X]" if is_pinned else "") + USERS)
            await wait_for_routes(seed, routes)
            await wait_for_accounts(seed, joiner, "x")


@pairs
@pytest.mark.parametrize("named", [None, 0, 1], ids=["both-generated", "seed-named", "joiner-named"])
async def test_generated_cluster_name_is_replaced(kinds: Kinds, named: int | None) -> None:
    names = ["", ""]
    if named is not None:
        names[named] = "NAMED"
    async with AsyncExitStack() as stack:
        first = cluster_config(name=names[0]) + USERS
        one = await stack.enter_async_context(running_server(kinds[0], config=first, monitoring=True))
        second = cluster_config(name=names[1], routes=(one.port("cluster"),)) + USERS
        other = await stack.enter_async_context(running_server(kinds[1], config=second, monitoring=True))

        async def has_converged() -> bool:
            found = {(await get_json(server, "/varz"))["cluster"]["name"] for server in (one, other)}
            return found == {"NAMED"} if named is not None else len(found) == 1

        await eventually(has_converged, within_s=15, what="one name")
        x = {"user": "x", "pass": "x"}
        async with connected_client(one, **x) as a, connected_client(other, **x) as b:
            await wait_for_delivery(a, b, "there")
            await wait_for_delivery(b, a, "back")


@pairs
@pytest.mark.parametrize("headerless", [0, 1], ids=["seed", "joiner"])
async def test_headers_are_stripped_for_unsupporting_peer(kinds: Kinds, headerless: int) -> None:
    async with AsyncExitStack() as stack:
        servers = []
        for index, kind in enumerate(kinds):
            config = cluster_config(routes=tuple(server.port("cluster") for server in servers))
            config += USERS + ("no_header_support: true\n" if index == headerless else "")
            servers.append(await stack.enter_async_context(running_server(kind, config=config)))
        x = {"user": "x", "pass": "x"}
        async with (
            connected_client(servers[1 - headerless], headers=True, **x) as publisher,
            connected_client(servers[headerless], **x) as subscriber,
        ):
            await wait_for_delivery(publisher, subscriber, "joined")
            await subscriber.subscribe("plain")
            await subscriber.send(b"SUB group q 2\r\n")
            await subscriber.ping_pong()
            await wait_for_delivery(publisher, subscriber, "told")
            for subject, reply, control_line in (("plain", "r", b"MSG plain 1 r 5"), ("group", "", b"MSG group 2 5")):
                sizes = b"%d %d" % (len(HEADER), len(HEADER) + 5)
                line = b" ".join(arg for arg in (b"HPUB", subject.encode(), reply.encode(), sizes) if arg)
                await publisher.send(line + b"\r\n" + HEADER + b"hello\r\n")
                await subscriber.expect(control_line + b"\r\nhello\r\n")
            await publisher.subscribe("back")
            await wait_for_delivery(subscriber, publisher, "told")
            await subscriber.publish("back", b"hi")
            await publisher.expect(b"MSG back 1 2\r\nhi\r\n")
