"""`natsfleet admin spread` evens out the client connections of a cluster."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import asynccontextmanager

import trio

from tests.cluster.jetstream.test_placement import ACCOUNTS
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.raw_client import raw_client
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool

CLIENTS = 60


@asynccontextmanager
async def clients_on_n1(tmp_path, choose_next):
    """Yield the command and the clients' count on each node. A closed client goes to `choose_next(node)`, if that is one."""
    async with jetstream_cluster(tmp_path / "nodes", more=ACCOUNTS) as cluster, trio.open_nursery() as nursery:
        counts = Counter()

        async def stay_connected(node):
            while node:
                async with raw_client(cluster.servers[node]) as client:
                    await client.connect()
                    counts[node] += 1
                    while await client.next_item(within_s=120):
                        pass
                    counts[node] -= 1
                node = choose_next(node)

        await cluster.wait_for_all_peers()
        for _ in range(CLIENTS):
            nursery.start_soon(stay_connected, "n1")
        await eventually(lambda: counts.total() == CLIENTS, what="all clients")
        url = f"nats://sys:sys@127.0.0.1:{cluster.servers['n1'].client_port}"
        yield Tool(find_natsfleet(), home=tmp_path, base_args=["admin", "spread", "n2", "--server", url]), counts
        nursery.cancel_scope.cancel()


async def test_clients_end_up_evenly_spread(tmp_path):
    rng = random.Random(0)
    async with clients_on_n1(tmp_path, lambda node: rng.choice(sorted({"n1", "n2", "n3"} - {node}))) as (
        spread,
        counts,
    ):
        await spread.run()
        await eventually(lambda: counts.total() == CLIENTS, what="all clients")
        assert max(counts.values()) <= 22
        assert "closed 0 connections" in (await spread.run()).out


async def test_command_stops_early_if_clients_do_not_reconnect(tmp_path):
    async with clients_on_n1(tmp_path, lambda node: None) as (spread, counts):
        assert "3 clients have not reconnected" in (await spread.run(fails=True)).text
        assert counts.total() == CLIENTS - 3


async def test_command_gives_up_on_clients_that_know_one_node(tmp_path):
    async with clients_on_n1(tmp_path, lambda node: node) as (spread, _):
        assert "the clients stay uneven after 80 closed connections: n1 60" in (await spread.run(fails=True)).text
