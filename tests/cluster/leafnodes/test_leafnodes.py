"""Leafnodes and hubs, mixing natsfleet and nats-server."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.kit.clusters import PAIRS, cluster_config, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.json_shape import differences
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.recorded_pages import load_recorded_page
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""(hub, leafnode) server kinds."""

HUB = 'server_name: hub\nleafnodes { listen: "127.0.0.1:-1" }\n'


def build_spoke_config(*ports: int, extra: str = "", name: str = "spoke") -> str:
    urls = ", ".join(f'"nats://127.0.0.1:{port}"' for port in ports)
    return f"server_name: {name}\nleafnodes {{ reconnect: '100ms', remotes: [ {{ urls: [{urls}], {extra} }} ] }}\n"


@asynccontextmanager
async def hub_and_spoke(
    kinds: Kinds, *, hub: str = HUB, extra: str = "", spoke_config: str = ""
) -> AsyncIterator[tuple[Server, Server]]:
    """Run a hub and a leafnode that connects to it."""
    async with running_server(kinds[0], config=hub) as hub_server:
        config = build_spoke_config(leaf_port(hub_server), extra=extra) + spoke_config
        async with running_server(kinds[1], config=config) as leaf_server:
            yield hub_server, leaf_server


@pairs
async def test_publish_in_both_directions(kinds: Kinds) -> None:
    async with (
        hub_and_spoke(kinds) as servers,
        connected_client(servers[0], headers=True) as hub_client,
        connected_client(servers[1], headers=True) as leaf_client,
    ):
        await wait_for_delivery(hub_client, leaf_client, "down")
        await wait_for_delivery(leaf_client, hub_client, "up")
        await leaf_client.subscribe("d.*", sid="1")
        await hub_client.subscribe("u.>", sid="2")
        await wait_for_delivery(hub_client, leaf_client, "down.2")
        await wait_for_delivery(leaf_client, hub_client, "up.2")
        await hub_client.send(b"PUB d.1 rep 1\r\na\r\nHPUB d.2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await leaf_client.expect(b"MSG d.1 1 rep 1\r\na\r\n")
        await leaf_client.expect(b"HMSG d.2 1 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await leaf_client.send(b"PUB u.1 rep 1\r\na\r\nHPUB u.2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await hub_client.expect(b"MSG u.1 2 rep 1\r\na\r\n")
        await hub_client.expect(b"HMSG u.2 2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")


@pairs
async def test_queue_group_prefers_local_members(kinds: Kinds) -> None:
    async with (
        hub_and_spoke(kinds) as servers,
        connected_client(servers[0]) as hub_client,
        connected_client(servers[1]) as leaf_client,
    ):
        await hub_client.subscribe("g", sid="1", queue="q")
        await leaf_client.subscribe("g", sid="2", queue="q")
        await wait_for_delivery(hub_client, leaf_client, "down")
        await wait_for_delivery(leaf_client, hub_client, "up")
        for _ in range(20):
            await hub_client.send(b"PUB g 1\r\na\r\n")
            await hub_client.expect(b"MSG g 1 1\r\na\r\n")
            await leaf_client.send(b"PUB g 1\r\nb\r\n")
            await leaf_client.expect(b"MSG g 2 1\r\nb\r\n")
        await hub_client.send(b"UNSUB 1\r\nPUB g 1\r\nc\r\n")
        await leaf_client.expect(b"MSG g 2 1\r\nc\r\n")


@pairs
async def test_request_reply_and_no_responders(kinds: Kinds) -> None:
    options = {"headers": True, "no_responders": True}
    async with (
        hub_and_spoke(kinds) as servers,
        connected_client(servers[0], **options) as hub_client,
        connected_client(servers[1], **options) as leaf_client,
    ):
        await hub_client.subscribe("inbox", sid="1")
        await leaf_client.subscribe("box", sid="2")
        await leaf_client.subscribe("service", sid="3", queue="workers")
        await wait_for_delivery(hub_client, leaf_client, "down")
        await wait_for_delivery(leaf_client, hub_client, "up")
        await hub_client.send(b"PUB service inbox 1\r\nq\r\n")
        await leaf_client.expect(b"MSG service 3 inbox 1\r\nq\r\n")
        await leaf_client.send(b"PUB inbox 1\r\na\r\n")
        await hub_client.expect(b"MSG inbox 1 1\r\na\r\n")
        await hub_client.send(b"PUB nobody inbox 1\r\nq\r\n")
        await hub_client.expect_match(rb"HMSG inbox 1 \d+ \d+\r\nNATS/1.0 503\r\n.*")
        await leaf_client.send(b"PUB nobody box 1\r\nq\r\n")
        await leaf_client.expect_match(rb"HMSG box 2 \d+ \d+\r\nNATS/1.0 503\r\n.*")


ACCOUNTS = "accounts { A { users: [{user: a, password: p}] }, B { users: [{user: b, password: p}] } }\n"


@pairs
async def test_one_connection_per_account(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB + ACCOUNTS) as hub:
        port = leaf_port(hub)
        remotes = ", ".join(
            f'{{ url: "nats://{user}:p@127.0.0.1:{port}", account: {local} }}'
            for user, local in (("a", "B"), ("b", "A"))
        )
        config = f"server_name: spoke\nleafnodes {{ remotes: [ {remotes} ] }}\n" + ACCOUNTS
        async with running_server(kinds[1], config=config) as leaf:
            ends = [(hub, "a"), (hub, "b"), (leaf, "a"), (leaf, "b")]
            async with AsyncExitStack() as stack:
                clients = [
                    await stack.enter_async_context(connected_client(server, user=user, **{"pass": "p"}))
                    for server, user in ends
                ]
                for hub_client, leaf_client in ((0, 3), (1, 2)):
                    await wait_for_delivery(clients[hub_client], clients[leaf_client], "down")
                    await wait_for_delivery(clients[leaf_client], clients[hub_client], "up")
                for index, client in enumerate(clients):
                    await client.subscribe("who", sid=f"{index}")
                    await client.ping_pong()
                for hub_client, leaf_client in ((0, 3), (1, 2)):
                    await wait_for_delivery(clients[hub_client], clients[leaf_client], "down.2")
                await clients[0].send(b"PUB who 1\r\nx\r\n")
                await clients[3].expect(b"MSG who 3 1\r\nx\r\n")
                await clients[1].send(b"PUB who 1\r\ny\r\n")
                await clients[2].expect(b"MSG who 2 1\r\ny\r\n")


@pairs
async def test_auth_failure_is_logged_and_retried(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB + ACCOUNTS) as hub:
        config = build_spoke_config(leaf_port(hub)).replace("nats://", "nats://a:wrong@")
        async with running_server(kinds[1], config=config) as leaf:

            async def logged_twice() -> bool:
                return leaf.log_text().count("Leafnode Error 'Authorization Violation'") >= 2

            await eventually(logged_twice)


@pytest.mark.parametrize("kind", list(ServerKind))
async def test_unreachable_hub_logs_one_error(kind: ServerKind) -> None:
    [port] = free_ports(1)
    async with running_server(kind, config=build_spoke_config(port), args=["-D"]) as server:
        text = f'remote server "127.0.0.1:{port}" (attempt %d): dial tcp 127.0.0.1:{port}: connect: connection refused'

        async def tried_twice() -> bool:
            return text % 2 in server.log_text()

        await eventually(tried_twice)
        lines = [line for line in server.log_text().splitlines() if "Error trying to connect as leafnode" in line]
        assert ["[ERR]" in line for line in lines[:2]] == [True, False] and text % 1 in lines[0]


@pairs
async def test_reconnect_after_hub_restart(kinds: Kinds) -> None:
    [port] = free_ports(1)
    hub = HUB.replace("-1", str(port))
    async with running_server(kinds[1], config=build_spoke_config(port)) as leaf, connected_client(leaf) as leaf_client:
        for _ in range(2):
            async with running_server(kinds[0], config=hub) as server, connected_client(server) as hub_client:
                await wait_for_delivery(hub_client, leaf_client, "down")
                await wait_for_delivery(leaf_client, hub_client, "up")
                server.signal(signal.SIGTERM)
                server.wait_exit()


@pairs
async def test_leafnode_reaches_whole_hub_cluster(kinds: Kinds) -> None:
    """The client and the leafnode connect to different servers of the hub cluster."""
    hub = 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with running_server(kinds[0], config="server_name: one\n" + cluster_config() + hub) as one:
        routes = cluster_config(routes=(one.port("cluster"),))
        async with running_server(kinds[1], config="server_name: two\n" + routes + hub) as two:
            for seed, other in ((one, two), (two, one)):
                for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
                    config = build_spoke_config(leaf_port(seed), name=f"leaf-{kind.value}")
                    async with (
                        running_server(kind, config=config) as leaf,
                        connected_client(leaf) as leaf_client,
                        connected_client(other) as far,
                    ):
                        await wait_for_delivery(far, leaf_client, "down")
                        await wait_for_delivery(leaf_client, far, "up")
                        await leaf_client.subscribe("g", sid="1", queue="q")
                        await wait_for_delivery(far, leaf_client, "down.2")
                        await far.send(b"PUB g 1\r\nx\r\n")
                        await leaf_client.expect(b"MSG g 1 1\r\nx\r\n")


@pairs
async def test_leafnodes_communicate_across_route(kinds: Kinds) -> None:
    """This requires that the leafnodes are not in the same cluster as each other."""
    hub = 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with AsyncExitStack() as stack:

        async def start(kind: ServerKind, config: str) -> Server:
            return await stack.enter_async_context(running_server(kind, config=config))

        one = await start(kinds[0], "server_name: one\n" + cluster_config() + hub)
        two = await start(kinds[1], "server_name: two\n" + cluster_config(routes=(one.port("cluster"),)) + hub)
        leafnodes = [
            await start(ServerKind.NATS_SERVER, build_spoke_config(leaf_port(one), name="l1")),
            await start(ServerKind.NATSFLEET, build_spoke_config(leaf_port(two), name="l2")),
        ]
        clients = [await stack.enter_async_context(connected_client(leaf)) for leaf in leafnodes]
        await wait_for_delivery(clients[0], clients[1], "there")
        await wait_for_delivery(clients[1], clients[0], "back")


@pairs
async def test_route_interest_is_not_sent_to_hub(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB) as hub, connected_client(hub) as hub_client:
        config = build_spoke_config(leaf_port(hub)) + cluster_config()
        async with running_server(kinds[1], config=config) as near:
            other = "server_name: far\n" + cluster_config(routes=(near.port("cluster"),))
            async with (
                running_server(ServerKind.NATSFLEET, config=other) as far,
                connected_client(near) as middle,
                connected_client(far) as far_client,
            ):
                await wait_for_delivery(hub_client, middle, "down")
                await wait_for_delivery(middle, far_client, "aside")
                await far_client.subscribe("far.away", sid="1")
                await middle.subscribe("far.near", sid="2")
                await wait_for_delivery(middle, far_client, "aside.2")
                await wait_for_delivery(hub_client, middle, "down.2")
                await hub_client.send(b"PUB far.away 1\r\nx\r\nPUB far.near 1\r\ny\r\n")
                await middle.expect(b"MSG far.near 2 1\r\ny\r\n")
                # A forwarded message would precede this one on the route.
                await middle.publish("far.away", b"z")
                await far_client.expect(b"MSG far.away 1 1\r\nz\r\n")


@pairs
async def test_loop_is_detected(kinds: Kinds) -> None:
    [port] = free_ports(1)
    first = f'server_name: one\nleafnodes {{ listen: "127.0.0.1:{port}" }}\n'
    async with running_server(kinds[0], config=first) as one:
        second = build_spoke_config(port, name="two").replace("leafnodes {", 'leafnodes { listen: "127.0.0.1:-1", ')
        async with (
            running_server(kinds[1], config=second) as two,
            connected_client(one) as top,
            connected_client(two) as bottom,
        ):
            await wait_for_delivery(top, bottom, "down")
            third = build_spoke_config(leaf_port(two), name="three").replace(
                "remotes: [", f'remotes: [ {{ url: "nats://127.0.0.1:{port}" }},'
            )
            async with running_server(kinds[1], config=third) as three:

                async def loop_detected() -> bool:
                    return any(
                        "Loop detected for leafnode account" in server.log_text() for server in (one, two, three)
                    )

                await eventually(loop_detected)


IMPORTS = """
accounts {
  S { users: [{user: s, password: p}], exports: [ { service: "svc" }, { stream: "news.>" } ] }
  C { users: [{user: c, password: p}], imports: [
    { service: { account: S, subject: "svc" }, to: "ask" }, { stream: { account: S, subject: "news.>" }, prefix: "n" }
  ] }
}
"""


@pairs
async def test_hub_imports_apply_to_leafnodes(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB + IMPORTS) as hub:
        config = build_spoke_config(leaf_port(hub)).replace("nats://", "nats://c:p@")
        async with running_server(kinds[1], config=config) as leaf:
            server = connected_client(hub, user="s", headers=True, **{"pass": "p"})
            async with (
                server as service,
                connected_client(leaf, headers=True) as leaf_client,
                connected_client(hub, user="c", **{"pass": "p"}) as importer,
            ):
                await wait_for_delivery(importer, leaf_client, "down")
                await service.subscribe("svc", sid="1")
                await leaf_client.subscribe("inbox", sid="2")
                await leaf_client.subscribe("n.news.a", sid="3")
                await wait_for_delivery(importer, leaf_client, "down.2")
                await service.send(b"PUB news.a 1\r\nx\r\n")
                await leaf_client.expect(b"MSG n.news.a 3 1\r\nx\r\n")
                await leaf_client.send(b"PUB ask inbox 1\r\nq\r\n")
                request = await service.expect_match(rb"HMSG svc 1 (_R_\.\S+) \d+ \d+\r\n.*q\r\n")
                await service.send(b"PUB %b 1\r\na\r\n" % request.group(1))
                await leaf_client.expect(b"MSG inbox 2 1\r\na\r\n")


@pairs
async def test_monitoring_lists_connection_on_both_sides(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB, monitoring=True) as hub:
        config = build_spoke_config(leaf_port(hub), extra='deny_imports: ["no.>"]')
        async with (
            running_server(kinds[1], config=config, monitoring=True) as leaf,
            connected_client(leaf) as leaf_client,
        ):
            async with connected_client(hub) as hub_client:
                await wait_for_delivery(hub_client, leaf_client, "down")
            for server, other, is_spoke in ((hub, "spoke", False), (leaf, "hub", True)):
                page = (await get(server, "/leafz?subs=1")).json()
                [row] = page["leafs"]
                assert (page["leafnodes"], row["name"], row["is_spoke"]) == (1, other, is_spoke)
                assert row["account"] == "$G" and row["subscriptions"] == len(row["subscriptions_list"])
                body = load_recorded_page("leafz-cluster-hub-subs")
                assert differences(page, body, ignore=("leafs[].compression?", "leafs[].rtt?")) == []
                assert (await get(server, "/leafz?acc=NONE")).json()["leafs"] == []
                assert (await get(server, "/varz")).json()["leafnodes"] == 1
            remote = {"local_account": "$G", "urls": [f"127.0.0.1:{leaf_port(hub)}"], "deny": {"imports": ["no.>"]}}
            assert (await get(leaf, "/varz")).json()["leaf"] == {"remotes": [remote]}
            body = (await get(hub, "/varz")).json()["leaf"]
            assert body == {"host": "127.0.0.1", "port": leaf_port(hub), "auth_timeout": 2, "tls_timeout": 2}


PERMISSIONS = """accounts { A { users: [
    { user: a, password: p, permissions { publish: { allow: ["%s.>"] } } }
    { user: c, password: p }
    %s
] } }
"""


@pytest.mark.parametrize("kind", [ServerKind.NATSFLEET, ServerKind.NATS_SERVER], ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_reloaded_permissions_apply_to_connected_leafnodes(kind: ServerKind) -> None:
    async with running_server(ServerKind.NATSFLEET, config=HUB + PERMISSIONS % ("old", "")) as hub:
        port = leaf_port(hub)
        remote = f'{{ url: "nats://a:p@127.0.0.1:{port}", account: A }}'
        config = f"server_name: leaf\nleafnodes {{ reconnect: '100ms', remotes: [ {remote} ] }}\n" + PERMISSIONS % (
            "old",
            "",
        )
        async with running_server(kind, config=config) as leaf:
            credentials = {"user": "c", "pass": "p"}
            async with (
                connected_client(hub, **credentials) as hub_client,
                connected_client(leaf, **credentials) as leaf_client,
            ):
                await hub_client.subscribe("new.>", sid="1")
                await wait_for_delivery(leaf_client, hub_client, "old.before")
                hub.write_config(HUB + PERMISSIONS % ("new", "{ user: d, password: p }"))
                hub.signal(signal.SIGHUP)
                await wait_for_delivery(leaf_client, hub_client, "new.after")
                # An unrelated change does not force a reconnect.
                closed = hub.log_text().count("Leafnode connection closed")
                hub.write_config(HUB + PERMISSIONS % ("new", ""))
                hub.signal(signal.SIGHUP)
                await eventually(lambda: hub.log_text().count("Reloaded server configuration") == 2, what="a reload")
                await wait_for_delivery(leaf_client, hub_client, "new.again")
                assert hub.log_text().count("Leafnode connection closed") == closed == 1
                assert "Permissions changed, closing leafnode connection" in hub.log_text()
