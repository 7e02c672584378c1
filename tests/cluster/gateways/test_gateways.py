"""Client-visible behavior of gateways between natsfleet and nats-server."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from tests.kit.clusters import PAIRS, cluster_config, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.json_shape import differences
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.superclusters import read_until_pong, wait_for_full_mesh

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
ACCOUNTS = (
    "accounts { X { users: [{user: x, password: x}] }, $SYS { users: [{user: s, password: s}] } }\nno_auth_user: x\n"
)
CLIENT_OPTIONS = {"headers": True, "no_responders": True}


@asynccontextmanager
async def single_server_clusters(
    *kinds: ServerKind, config: str = ACCOUNTS, extra: str = "", monitoring: bool = False
) -> AsyncIterator[tuple[Server, ...]]:
    """Run one server each in clusters G0, G1, ... Each is configured with the earlier ones, which discover it
    implicitly.
    """
    async with AsyncExitStack() as stack:
        servers: list[Server] = []
        for index, kind in enumerate(kinds):
            remotes = {f"G{before}": await gateway_port(server) for before, server in enumerate(servers)}
            own = gateway_config(name=f"G{index}", remotes=remotes, more=extra) + config
            servers.append(await stack.enter_async_context(running_server(kind, config=own, monitoring=monitoring)))
        yield tuple(servers)


MIXED_CLUSTERS = [
    ((ServerKind.NATSFLEET, ServerKind.NATS_SERVER), (ServerKind.NATS_SERVER, ServerKind.NATSFLEET)),
    ((ServerKind.NATS_SERVER, ServerKind.NATSFLEET), (ServerKind.NATS_SERVER, ServerKind.NATSFLEET)),
]
"""Clusters that mix natsfleet and nats-server."""

UNIFORM_CLUSTERS = [((one, one), (other, other)) for one, other in PAIRS]


def membership_name(members: object) -> str:
    """Format a test ID as `seed-joiner--seed-joiner`."""
    assert isinstance(members, tuple)
    return "--".join(map(pair_name, members))


memberships = pytest.mark.parametrize("members", UNIFORM_CLUSTERS + MIXED_CLUSTERS, ids=membership_name)


@asynccontextmanager
async def two_server_clusters(kinds: tuple[Kinds, Kinds]) -> AsyncIterator[list[list[RawClient]]]:
    """Run two clusters and yield one client per server once all can reach each other."""
    async with AsyncExitStack() as stack:
        clients: list[list[RawClient]] = []
        remotes: dict[str, int] = {}
        for index, pair in enumerate(kinds):
            name, routes = f"G{index}", ()
            members: list[RawClient] = []
            for kind in pair:
                config = (
                    gateway_config(name=name, remotes=remotes) + cluster_config(name=name, routes=routes) + ACCOUNTS
                )
                server = await stack.enter_async_context(running_server(kind, config=config))
                routes = routes or (server.port("cluster"),)
                members.append(await stack.enter_async_context(connected_client(server, **CLIENT_OPTIONS)))
            clients.append(members)
            remotes = {name: await gateway_port(server)}
        await wait_for_full_mesh([client for members in clients for client in members])
        yield clients


@pairs
async def test_publish_across_gateway(kinds: Kinds) -> None:
    async with (
        single_server_clusters(*kinds) as (seed, joiner),
        connected_client(seed, **CLIENT_OPTIONS) as one,
        connected_client(joiner, **CLIENT_OPTIONS) as other,
    ):
        await wait_for_full_mesh([one, other])
        for publisher, subscriber in ((one, other), (other, one)):
            await subscriber.send(b"SUB plain.* 1\r\nSUB plain.* g 2\r\nSUB plain.> g 3\r\n")
            await wait_for_delivery(publisher, subscriber, "settled")
            await publisher.send(b"PUB plain.a rr 1\r\nx\r\nHPUB plain.b 12 13\r\nNATS/1.0\r\n\r\ny\r\n")
            got = sorted([await subscriber.next_item() for _ in range(4)])
            assert got[0] == b"HMSG plain.b 1 12 13\r\nNATS/1.0\r\n\r\ny\r\n"
            assert [item.split()[0] for item in got] == [b"HMSG", b"HMSG", b"MSG", b"MSG"]
            assert b"MSG plain.a 1 rr 1\r\nx\r\n" in got
            await subscriber.send(b"UNSUB 1\r\nUNSUB 2\r\nUNSUB 3\r\n")
            await subscriber.ping_pong()


@pairs
async def test_request_reply_across_gateway(kinds: Kinds) -> None:
    async with (
        single_server_clusters(*kinds) as (seed, joiner),
        connected_client(seed, **CLIENT_OPTIONS) as one,
        connected_client(joiner, **CLIENT_OPTIONS) as other,
    ):
        await wait_for_full_mesh([one, other])
        for requester, responder in ((one, other), (other, one)):
            await responder.subscribe("svc", sid="1", queue="g")
            await wait_for_delivery(requester, responder, "settled")
            # Subscribe to the inbox in the same write, before its interest can propagate.
            await requester.send(b"SUB in.box.* 5\r\nPUB svc in.box.1 1\r\n?\r\n")
            await responder.expect(b"MSG svc 1 in.box.1 1\r\n?\r\n")
            await responder.send(b"PUB in.box.1 1\r\n1\r\nHPUB in.box.1 12 13\r\nNATS/1.0\r\n\r\n2\r\n")
            await requester.expect(b"MSG in.box.1 5 1\r\n1\r\nHMSG in.box.1 5 12 13\r\nNATS/1.0\r\n\r\n2\r\n")
            await requester.send(b"PUB nobody in.box.2 0\r\n\r\n")
            await requester.expect_match(rb"HMSG in\.box\.2 5 .* 503.*")
            await requester.send(b"UNSUB 5\r\n")
            await responder.send(b"UNSUB 1\r\n")
            await responder.ping_pong()


@pairs
async def test_queue_group_prefers_local_cluster(kinds: Kinds) -> None:
    async with (
        single_server_clusters(*kinds) as (seed, joiner),
        connected_client(seed, **CLIENT_OPTIONS) as one,
        connected_client(joiner, **CLIENT_OPTIONS) as other,
    ):
        await wait_for_full_mesh([one, other])
        for client in (one, other):
            await client.subscribe("job", sid="1", queue="g")
            await client.ping_pong()
        await wait_for_delivery(one, other, "settled")
        await wait_for_delivery(other, one, "settled")
        await one.send(b"PUB job 1\r\n1\r\n" * 20)
        assert len(await read_until_pong(one)) == 20
        await one.send(b"UNSUB 1\r\n")
        await one.ping_pong()
        await one.send(b"PUB job 1\r\n2\r\n" * 5)
        await other.expect(b"MSG job 1 1\r\n2\r\n" * 5)


async def test_gateway_discovery() -> None:
    kinds = (ServerKind.NATSFLEET, ServerKind.NATS_SERVER, ServerKind.NATSFLEET)
    async with AsyncExitStack() as stack:
        servers: list[Server] = []
        for index, kind in enumerate(kinds):
            # Only G0 is configured; the other gateways are discovered through gossip.
            remotes = {"G0": await gateway_port(servers[0])} if servers else {}
            config = gateway_config(name=f"G{index}", remotes=remotes) + ACCOUNTS
            servers.append(await stack.enter_async_context(running_server(kind, config=config)))
        clients = [await stack.enter_async_context(connected_client(server, **CLIENT_OPTIONS)) for server in servers]
        await wait_for_full_mesh(clients)
        for client in clients:
            await client.subscribe("all", sid="1")
            await client.subscribe("one", sid="2", queue="q")
        await wait_for_full_mesh(clients)
        await clients[0].send(b"PUB all 1\r\nx\r\n")
        for client in clients:
            await client.expect(b"MSG all 1 1\r\nx\r\n")
        await clients[0].send(b"UNSUB 2\r\nPUB one 1\r\n1\r\nPUB one 1\r\n2\r\nPUB one 1\r\n3\r\n")
        received: list[bytes] = []

        async def all_delivered() -> bool:
            for client in clients[1:]:
                received.extend(await read_until_pong(client))
            return len(received) >= 3

        await eventually(all_delivered)
        assert sorted(received) == [b"MSG one 2 1\r\n%d\r\n" % index for index in (1, 2, 3)]


@memberships
async def test_delivery_between_two_server_clusters(members: tuple[Kinds, Kinds]) -> None:
    async with two_server_clusters(members) as clusters:
        clients = [client for cluster in clusters for client in cluster]
        for index, client in enumerate(clients):
            await client.send(b"SUB all %d\r\nSUB one q 1%d\r\n" % (index, index))
            await client.ping_pong()
        await wait_for_full_mesh(clients)
        for publisher in clients:
            await publisher.send(b"PUB all 1\r\nx\r\n")
            for index, client in enumerate(clients):
                await client.expect(b"MSG all %d 1\r\nx\r\n" % index)
        # Each message goes to one queue member in the publisher's cluster.
        for own, others in (clusters, clusters[::-1]):
            await own[0].send(b"PUB one 1\r\n?\r\n" * 10)
            received: list[bytes] = []

            async def all_delivered(own: list[RawClient] = own, received: list[bytes] = received) -> bool:
                for client in own:
                    received.extend(await read_until_pong(client))
                return len(received) >= 10

            await eventually(all_delivered)
            assert len(received) == 10
            for client in others:
                assert await read_until_pong(client) == []


@memberships
async def test_reply_is_routed_to_origin_server(members: tuple[Kinds, Kinds]) -> None:
    """A reply enters the requester's cluster at whichever server the responder's gateway is connected to."""
    async with two_server_clusters(members) as clusters:
        for requesting, responding in (clusters, clusters[::-1]):
            for index, responder in enumerate(responding):
                await responder.subscribe(f"svc.{index}", sid="1")
                await responder.ping_pong()
                await wait_for_full_mesh([*requesting, responder])
                for number, requester in enumerate(requesting):
                    inbox = f"in.{number}.{index}".encode()
                    await requester.send(b"SUB %s 7\r\nPUB svc.%d %s 1\r\n?\r\n" % (inbox, index, inbox))
                    await responder.expect(b"MSG svc.%d 1 %s 1\r\n?\r\n" % (index, inbox))
                    await responder.send(b"PUB %s 1\r\n!\r\n" % inbox)
                    await requester.expect(b"MSG %s 7 1\r\n!\r\n" % inbox)
                    await requester.send(b"UNSUB 7\r\n")
                    await requester.ping_pong()
                await responder.send(b"UNSUB 1\r\n")


@pairs
async def test_reconnect_after_restart(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=gateway_config(name="G0") + ACCOUNTS) as seed:
        remotes = {"G0": await gateway_port(seed)}
        async with connected_client(seed, **CLIENT_OPTIONS) as one:
            for _ in range(2):
                config = gateway_config(name="G1", remotes=remotes) + ACCOUNTS
                async with (
                    running_server(kinds[1], config=config) as joiner,
                    connected_client(joiner, **CLIENT_OPTIONS) as other,
                ):
                    await wait_for_full_mesh([one, other])


@pairs
async def test_valid_credentials_are_accepted(kinds: Kinds) -> None:
    extra = "authorization { user: g, password: s3cret }"
    async with (
        single_server_clusters(*kinds, extra=extra) as (seed, joiner),
        connected_client(seed) as one,
        connected_client(joiner) as other,
    ):
        await wait_for_full_mesh([one, other])


async def test_wrong_credentials_are_rejected() -> None:
    seed_config = gateway_config(name="G0", more="authorization { user: g, password: s3cret }") + ACCOUNTS
    async with running_server(ServerKind.NATSFLEET, config=seed_config) as seed:
        remotes = {"G0": await gateway_port(seed)}
        wrong = "authorization { user: g, password: wrong }"
        config = gateway_config(name="G1", remotes=remotes, more=wrong) + ACCOUNTS
        async with running_server(ServerKind.NATSFLEET, config=config) as joiner:
            await eventually(lambda: "Authorization Violation" in joiner.log_text())
            await eventually(lambda: "authentication error" in seed.log_text())
            assert "registered" not in joiner.log_text() + seed.log_text()
            assert "wrong" not in joiner.log_text()


PAGES = (
    "/gatewayz",
    "/gatewayz?accs=1",
    "/gatewayz?acc_name=X&subs=detail",
    "/gatewayz?acc_name=X&subs=1",
    "/gatewayz?gw_name=NOPE",
    "/gatewayz?acc_name=NOPE",
)


@pytest.mark.parametrize("page", PAGES)
async def test_gatewayz_matches_nats_server(page: str) -> None:
    kinds = (ServerKind.NATS_SERVER, ServerKind.NATSFLEET)
    async with (
        single_server_clusters(*kinds, monitoring=True) as (real, ours),
        connected_client(real, **CLIENT_OPTIONS) as one,
        connected_client(ours, **CLIENT_OPTIONS) as other,
    ):
        for client in (one, other):
            await client.send(b"SUB mon.a 1\r\nSUB mon.b g 2\r\n")
        await wait_for_full_mesh([one, other])

        async def probe_interest_is_gone() -> bool:
            pages = [await get(server, "/gatewayz?acc_name=X&subs=1") for server in (real, ours)]
            return not any("probe." in listing.text for listing in pages)

        await eventually(probe_interest_is_gone)
        seen = await get(ours, page)
        text = (await get(real, page)).text.replace('"G1"', '"?"').replace('"G0"', '"G1"').replace('"?"', '"G0"')
        expected = json.loads(text)
        if page == "/gatewayz":
            identity = (await get(real, "/varz")).json()["server_id"]
            gatewayz = seen.json()
            assert (gatewayz["name"], gatewayz["port"]) == ("G1", await gateway_port(ours))
            assert gatewayz["outbound_gateways"]["G0"]["configured"] is True
            assert gatewayz["outbound_gateways"]["G0"]["connection"]["name"] == identity
            assert gatewayz["inbound_gateways"]["G0"][0]["connection"]["name"] == identity
        if "acc_name=X" in page:
            [account] = seen.json()["outbound_gateways"]["G0"]["accounts"]
            assert (account["interest_mode"], account["num_subs"], account["num_queue_subs"]) == ("Interest-Only", 2, 1)
        assert differences(normalize_gatewayz(seen.json()), normalize_gatewayz(expected)) == []


def normalize_gatewayz(page: Any) -> Any:
    """Keep only account X and sort its subscriptions. Other accounts and the order differ between implementations."""
    for side in (page["outbound_gateways"] or {}, {name: rows[0] for name, rows in page["inbound_gateways"].items()}):
        for row in side.values():
            if "accounts" in row:
                row["accounts"] = [account for account in row["accounts"] if account["name"] == "X"]
                for account in row["accounts"]:
                    account.get("subscriptions_list_detail", []).sort(key=lambda sub: sub["subject"])
    return page


async def test_varz_gateway_matches_nats_server() -> None:
    kinds = (ServerKind.NATS_SERVER, ServerKind.NATSFLEET)
    async with (
        single_server_clusters(*kinds, monitoring=True) as (real, ours),
        connected_client(real, **CLIENT_OPTIONS) as one,
        connected_client(ours, **CLIENT_OPTIONS) as other,
    ):
        await wait_for_full_mesh([one, other])
        seen, expected = (await get(ours, "/varz")).json(), (await get(real, "/varz")).json()
        assert seen["gateway"].pop("gateways") == [{"name": "G0", "urls": [f"127.0.0.1:{await gateway_port(real)}"]}]
        assert differences(seen["gateway"], expected["gateway"]) == []
        assert (seen["cluster"], expected["cluster"]) == ({"name": "G1"}, {"name": "G0"})
