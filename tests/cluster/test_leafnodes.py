"""Leaf nodes and their hubs, ours and real ones mixed (checklist: [leaf])."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.kit.clusters import PAIRS, client_of, cluster_config, pair_name, until_heard
from tests.kit.eventually import eventually
from tests.kit.json_shape import differences
from tests.kit.leafpeer import leaf_port
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.recorded_pages import recorded_page
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""The hub, and who dials it."""

HUB = 'server_name: hub\nleafnodes { listen: "127.0.0.1:-1" }\n'


def spoke(*ports: int, more: str = "", name: str = "spoke") -> str:
    urls = ", ".join(f'"nats://127.0.0.1:{port}"' for port in ports)
    return f"server_name: {name}\nleafnodes {{ reconnect: '100ms', remotes: [ {{ urls: [{urls}], {more} }} ] }}\n"


@asynccontextmanager
async def hub_and_spoke(
    kinds: Kinds, *, hub: str = HUB, more: str = "", spoke_config: str = ""
) -> AsyncIterator[tuple[Server, Server]]:
    """A hub and a server that dials it."""
    async with running_server(kinds[0], config=hub) as above:
        config = spoke(leaf_port(above), more=more) + spoke_config
        async with running_server(kinds[1], config=config) as below:
            yield above, below


@pairs
async def test_messages_go_both_ways(kinds: Kinds) -> None:
    async with (
        hub_and_spoke(kinds) as servers,
        client_of(servers[0], headers=True) as above,
        client_of(servers[1], headers=True) as below,
    ):
        await until_heard(above, below, "down")
        await until_heard(below, above, "up")
        await below.subscribe("d.*", sid="1")
        await above.subscribe("u.>", sid="2")
        await until_heard(above, below, "down.2")
        await until_heard(below, above, "up.2")
        await above.send(b"PUB d.1 rep 1\r\na\r\nHPUB d.2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await below.expect(b"MSG d.1 1 rep 1\r\na\r\n")
        await below.expect(b"HMSG d.2 1 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await below.send(b"PUB u.1 rep 1\r\na\r\nHPUB u.2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        await above.expect(b"MSG u.1 2 rep 1\r\na\r\n")
        await above.expect(b"HMSG u.2 2 12 13\r\nNATS/1.0\r\n\r\nb\r\n")


@pairs
async def test_groups_have_one_member_each_message_wherever_it_is(kinds: Kinds) -> None:
    """Checklist 132: those who are near come first."""
    async with hub_and_spoke(kinds) as servers, client_of(servers[0]) as above, client_of(servers[1]) as below:
        await above.subscribe("g", sid="1", queue="q")
        await below.subscribe("g", sid="2", queue="q")
        await until_heard(above, below, "down")
        await until_heard(below, above, "up")
        for _ in range(20):
            await above.send(b"PUB g 1\r\na\r\n")
            await above.expect(b"MSG g 1 1\r\na\r\n")
            await below.send(b"PUB g 1\r\nb\r\n")
            await below.expect(b"MSG g 2 1\r\nb\r\n")
        await above.send(b"UNSUB 1\r\nPUB g 1\r\nc\r\n")
        await below.expect(b"MSG g 2 1\r\nc\r\n")


@pairs
async def test_requests_are_answered_or_nobody_is_there(kinds: Kinds) -> None:
    wishes = {"headers": True, "no_responders": True}
    async with (
        hub_and_spoke(kinds) as servers,
        client_of(servers[0], **wishes) as above,
        client_of(servers[1], **wishes) as below,
    ):
        await above.subscribe("inbox", sid="1")
        await below.subscribe("box", sid="2")
        await below.subscribe("service", sid="3", queue="workers")
        await until_heard(above, below, "down")
        await until_heard(below, above, "up")
        await above.send(b"PUB service inbox 1\r\nq\r\n")
        await below.expect(b"MSG service 3 inbox 1\r\nq\r\n")
        await below.send(b"PUB inbox 1\r\na\r\n")
        await above.expect(b"MSG inbox 1 1\r\na\r\n")
        await above.send(b"PUB nobody inbox 1\r\nq\r\n")
        await above.expect_match(rb"HMSG inbox 1 \d+ \d+\r\nNATS/1.0 503\r\n.*")
        await below.send(b"PUB nobody box 1\r\nq\r\n")
        await below.expect_match(rb"HMSG box 2 \d+ \d+\r\nNATS/1.0 503\r\n.*")


ACCOUNTS = "accounts { A { users: [{user: a, password: p}] }, B { users: [{user: b, password: p}] } }\n"


@pairs
async def test_each_account_has_its_own_connection(kinds: Kinds) -> None:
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
                    await stack.enter_async_context(client_of(server, user=user, **{"pass": "p"}))
                    for server, user in ends
                ]
                for above, below in ((0, 3), (1, 2)):
                    await until_heard(clients[above], clients[below], "down")
                    await until_heard(clients[below], clients[above], "up")
                for at, client in enumerate(clients):
                    await client.subscribe("who", sid=f"{at}")
                    await client.ping_pong()
                for above, below in ((0, 3), (1, 2)):
                    await until_heard(clients[above], clients[below], "down.2")
                await clients[0].send(b"PUB who 1\r\nx\r\n")
                await clients[3].expect(b"MSG who 3 1\r\nx\r\n")
                await clients[1].send(b"PUB who 1\r\ny\r\n")
                await clients[2].expect(b"MSG who 2 1\r\ny\r\n")


@pairs
async def test_wrong_passwords_are_said_and_tried_again(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB + ACCOUNTS) as hub:
        config = spoke(leaf_port(hub)).replace("nats://", "nats://a:wrong@")
        async with running_server(kinds[1], config=config) as leaf:

            async def said_twice() -> bool:
                return leaf.log_text().count("Leafnode Error 'Authorization Violation'") >= 2

            await eventually(said_twice)


@pytest.mark.parametrize("kind", list(ServerKind))
async def test_a_hub_that_is_not_there_is_reported_once(kind: ServerKind) -> None:
    [port] = free_ports(1)
    async with running_server(kind, config=spoke(port), args=["-D"]) as server:
        text = f'remote server "127.0.0.1:{port}" (attempt %d): dial tcp 127.0.0.1:{port}: connect: connection refused'

        async def tried_twice() -> bool:
            return text % 2 in server.log_text()

        await eventually(tried_twice)
        lines = [line for line in server.log_text().splitlines() if "Error trying to connect as leafnode" in line]
        assert ["[ERR]" in line for line in lines[:2]] == [True, False] and text % 1 in lines[0]


@pairs
async def test_a_hub_that_comes_back_is_found_again(kinds: Kinds) -> None:
    [port] = free_ports(1)
    hub = HUB.replace("-1", str(port))
    async with running_server(kinds[1], config=spoke(port)) as leaf, client_of(leaf) as below:
        for _ in range(2):
            async with running_server(kinds[0], config=hub) as server, client_of(server) as above:
                await until_heard(above, below, "down")
                await until_heard(below, above, "up")
                server.signal(signal.SIGTERM)
                server.wait_exit()


@pairs
async def test_the_other_servers_of_a_hubs_cluster_are_reached(kinds: Kinds) -> None:
    """A client of one server, a leaf node of the other; and what both want is announced once."""
    hub = 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with running_server(kinds[0], config="server_name: one\n" + cluster_config() + hub) as one:
        routes = cluster_config(routes=(one.port("cluster"),))
        async with running_server(kinds[1], config="server_name: two\n" + routes + hub) as two:
            for seed, other in ((one, two), (two, one)):
                for kind in (ServerKind.OURS, ServerKind.REAL):
                    config = spoke(leaf_port(seed), name=f"leaf-{kind.value}")
                    async with (
                        running_server(kind, config=config) as leaf,
                        client_of(leaf) as below,
                        client_of(other) as far,
                    ):
                        await until_heard(far, below, "down")
                        await until_heard(below, far, "up")
                        await below.subscribe("g", sid="1", queue="q")
                        await until_heard(far, below, "down.2")
                        await far.send(b"PUB g 1\r\nx\r\n")
                        await below.expect(b"MSG g 1 1\r\nx\r\n")


@pairs
async def test_leaf_nodes_of_different_servers_of_a_cluster_reach_each_other(kinds: Kinds) -> None:
    """Checklist 88, 89, 90, 91: unless they are of the same cluster themselves."""
    hub = 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with AsyncExitStack() as stack:

        async def start(kind: ServerKind, config: str) -> Server:
            return await stack.enter_async_context(running_server(kind, config=config))

        one = await start(kinds[0], "server_name: one\n" + cluster_config() + hub)
        two = await start(kinds[1], "server_name: two\n" + cluster_config(routes=(one.port("cluster"),)) + hub)
        leafs = [
            await start(ServerKind.REAL, spoke(leaf_port(one), name="l1")),
            await start(ServerKind.OURS, spoke(leaf_port(two), name="l2")),
        ]
        clients = [await stack.enter_async_context(client_of(leaf)) for leaf in leafs]
        await until_heard(clients[0], clients[1], "there")
        await until_heard(clients[1], clients[0], "back")


@pairs
async def test_what_routes_want_is_not_passed_on_to_a_hub(kinds: Kinds) -> None:
    """Checklist 127."""
    async with running_server(kinds[0], config=HUB) as hub, client_of(hub) as above:
        config = spoke(leaf_port(hub)) + cluster_config()
        async with running_server(kinds[1], config=config) as near:
            other = "server_name: far\n" + cluster_config(routes=(near.port("cluster"),))
            async with (
                running_server(ServerKind.OURS, config=other) as far,
                client_of(near) as middle,
                client_of(far) as apart,
            ):
                await until_heard(above, middle, "down")
                await until_heard(middle, apart, "aside")
                await apart.subscribe("far.away", sid="1")
                await middle.subscribe("far.near", sid="2")
                await until_heard(middle, apart, "aside.2")
                await until_heard(above, middle, "down.2")
                await above.send(b"PUB far.away 1\r\nx\r\nPUB far.near 1\r\ny\r\n")
                await middle.expect(b"MSG far.near 2 1\r\ny\r\n")
                await middle.ping_pong()
                await apart.ping_pong()


@pairs
async def test_a_circle_is_noticed(kinds: Kinds) -> None:
    """Checklist 119."""
    [port] = free_ports(1)
    first = f'server_name: one\nleafnodes {{ listen: "127.0.0.1:{port}" }}\n'
    async with running_server(kinds[0], config=first) as one:
        second = spoke(port, name="two").replace("leafnodes {", 'leafnodes { listen: "127.0.0.1:-1", ')
        async with running_server(kinds[1], config=second) as two, client_of(one) as top, client_of(two) as bottom:
            await until_heard(top, bottom, "down")
            third = spoke(leaf_port(two), name="three").replace(
                "remotes: [", f'remotes: [ {{ url: "nats://127.0.0.1:{port}" }},'
            )
            async with running_server(kinds[1], config=third) as three:

                async def noticed() -> bool:
                    return any(
                        "Loop detected for leafnode account" in server.log_text() for server in (one, two, three)
                    )

                await eventually(noticed)


IMPORTS = """
accounts {
  S { users: [{user: s, password: p}], exports: [ { service: "svc" }, { stream: "news.>" } ] }
  C { users: [{user: c, password: p}], imports: [
    { service: { account: S, subject: "svc" }, to: "ask" }, { stream: { account: S, subject: "news.>" }, prefix: "n" }
  ] }
}
"""


@pairs
async def test_imports_of_the_hub_serve_leaf_nodes(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB + IMPORTS) as hub:
        config = spoke(leaf_port(hub)).replace("nats://", "nats://c:p@")
        async with running_server(kinds[1], config=config) as leaf:
            server = client_of(hub, user="s", headers=True, **{"pass": "p"})
            async with (
                server as service,
                client_of(leaf, headers=True) as below,
                client_of(hub, user="c", **{"pass": "p"}) as importer,
            ):
                await until_heard(importer, below, "down")
                await service.subscribe("svc", sid="1")
                await below.subscribe("inbox", sid="2")
                await below.subscribe("n.news.a", sid="3")
                await until_heard(importer, below, "down.2")
                await service.send(b"PUB news.a 1\r\nx\r\n")
                await below.expect(b"MSG n.news.a 3 1\r\nx\r\n")
                await below.send(b"PUB ask inbox 1\r\nq\r\n")
                request = await service.expect_match(rb"HMSG svc 1 (_R_\.\S+) \d+ \d+\r\n.*q\r\n")
                await service.send(b"PUB %b 1\r\na\r\n" % request.group(1))
                await below.expect(b"MSG inbox 2 1\r\na\r\n")


@pairs
async def test_monitoring_shows_the_connection_on_both_sides(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=HUB, monitoring=True) as hub:
        config = spoke(leaf_port(hub), more='deny_imports: ["no.>"]')
        async with running_server(kinds[1], config=config, monitoring=True) as leaf, client_of(leaf) as below:
            async with client_of(hub) as above:
                await until_heard(above, below, "down")
            for server, other, below_it in ((hub, "spoke", False), (leaf, "hub", True)):
                page = (await get(server, "/leafz?subs=1")).json()
                [row] = page["leafs"]
                assert (page["leafnodes"], row["name"], row["is_spoke"]) == (1, other, below_it)
                assert row["account"] == "$G" and row["subscriptions"] == len(row["subscriptions_list"])
                shown = recorded_page("leafz-cluster-hub-subs")
                assert differences(page, shown, but=("leafs[].compression?", "leafs[].rtt?")) == []
                assert (await get(server, "/leafz?acc=NONE")).json()["leafs"] == []
                assert (await get(server, "/varz")).json()["leafnodes"] == 1
            remote = {"local_account": "$G", "urls": [f"127.0.0.1:{leaf_port(hub)}"], "deny": {"imports": ["no.>"]}}
            assert (await get(leaf, "/varz")).json()["leaf"] == {"remotes": [remote]}
            shown = (await get(hub, "/varz")).json()["leaf"]
            assert shown == {"host": "127.0.0.1", "port": leaf_port(hub), "auth_timeout": 2, "tls_timeout": 2}


RIGHTS = """accounts { A { users: [
    { user: a, password: p, permissions { publish: { allow: ["%s.>"] } } }
    { user: c, password: p }
    %s
] } }
"""


@pytest.mark.parametrize("kind", [ServerKind.OURS, ServerKind.REAL], ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_rights_that_a_reload_changes_hold_for_leaf_nodes_that_are_there(kind: ServerKind) -> None:
    async with running_server(ServerKind.OURS, config=HUB + RIGHTS % ("old", "")) as hub:
        port = leaf_port(hub)
        remote = f'{{ url: "nats://a:p@127.0.0.1:{port}", account: A }}'
        config = f"server_name: leaf\nleafnodes {{ reconnect: '100ms', remotes: [ {remote} ] }}\n" + RIGHTS % (
            "old",
            "",
        )
        async with running_server(kind, config=config) as leaf:
            who = {"user": "c", "pass": "p"}
            async with client_of(hub, **who) as above, client_of(leaf, **who) as below:
                await above.subscribe("new.>", sid="1")
                await until_heard(below, above, "old.before")
                hub.write_config(HUB + RIGHTS % ("new", "{ user: d, password: p }"))
                hub.signal(signal.SIGHUP)
                await until_heard(below, above, "new.after")
                # Nobody has to come again for what does not concern it.
                closed = hub.log_text().count("Leafnode connection closed")
                hub.write_config(HUB + RIGHTS % ("new", ""))
                hub.signal(signal.SIGHUP)
                await eventually(lambda: hub.log_text().count("Reloaded server configuration") == 2, what="a reload")
                await until_heard(below, above, "new.again")
                assert hub.log_text().count("Leafnode connection closed") == closed == 1
                assert "its rights have changed" in hub.log_text()
