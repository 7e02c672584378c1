"""Cluster administration with unmodified tools: `nats server`, `nats events` and `nats-top`."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, start_server
from tests.kit.tools import Tool, parse_tables

ACCOUNTS = """
accounts {
  SYS { users: [ { user: sys, password: sys } ] }
  SHOP { users: [ { user: shop, password: shop } ] }
  BANK { users: [ { user: bank, password: bank } ] }
}
system_account: SYS
"""
Cluster = dict[str, Server]


@pytest.fixture(scope="module")
def cluster(server_kind: ServerKind) -> Iterator[Cluster]:
    """The servers `n1`, `n2` and `n3`."""
    servers: Cluster = {}
    try:
        for name in ("n1", "n2", "n3"):
            routes = tuple(server.port("cluster") for server in servers.values())
            config = f"server_name: {name}\n{cluster_config(routes=routes)}{ACCOUNTS}"
            servers[name] = start_server(server_kind, config=config, monitoring=True)
        yield servers
    finally:
        for server in servers.values():
            server.stop()


@pytest.fixture
async def nats(cluster: Cluster, tmp_path: Path) -> Tool:
    """The `nats` CLI as the system user on `n1`, once the cluster is fully meshed."""
    tool = nats_as("sys", cluster["n1"], tmp_path)
    await eventually(lambda: is_fully_meshed(tool), what="a full mesh of three servers")
    return tool


async def is_fully_meshed(tool: Tool) -> bool:
    responses = await server_request(tool, "variables", "3")
    return len(responses) == 3 and all(response["data"]["remotes"] == 2 for response in responses.values())


def nats_as(user: str, server: Server, home: Path) -> Tool:
    login = ["--user", user, "--password", user]
    return Tool("nats", home=home, base_args=["--server", f"127.0.0.1:{server.client_port}", "--no-context", *login])


async def server_request(tool: Tool, *request: str) -> dict[str, Any]:
    """Run `nats server request` and return the responses by server name."""
    result = await tool.run("server", "request", *request)
    responses = [json.loads(line) for line in result.out.splitlines() if line.startswith("{")]
    return {response["server"]["name"]: response for response in responses}


@asynccontextmanager
async def worker(server: Server, user: str = "shop") -> AsyncIterator[RawClient]:
    """Yield a client with three subscriptions that has published five 10-byte messages and received none."""
    async with connected_client(server, user=user, **{"pass": user}, name=f"{user} worker", lang="raw") as client:
        for sid in ("1", "2", "3"):
            await client.subscribe(f"{user}.orders.{sid}", sid=sid)
        for _ in range(5):
            await client.publish(f"{user}.nobody", b"0123456789")
        await client.ping_pong()
        yield client


async def test_list_shows_every_server_and_the_cluster(cluster: Cluster, nats: Tool) -> None:
    async with worker(cluster["n2"]):
        servers, clusters = parse_tables((await nats.run("server", "list", "3")).out)
    rows = {row["Name"]: row for row in servers if row["Name"]}
    assert set(rows) == {"n1", "n2", "n3"}
    assert {(row["Cluster"], row["Version"], row["JS"], row["Slow"]) for row in rows.values()} == {
        ("C", "2.15.1", "no", "0")
    }
    assert (rows["n1"]["Conns"], rows["n2"]["Conns"], rows["n3"]["Conns"]) == ("1", "1", "0")
    assert {row["Routes"] for row in rows.values()} == {"8"}
    assert (clusters[0]["Cluster"], clusters[0]["Node Count"], clusters[0]["Connections"]) == ("C", "3", "2")


async def test_ping_is_answered_by_every_server(nats: Tool) -> None:
    out = (await nats.run("server", "ping", "3")).out
    assert sorted(re.findall(r"^(n\d) +rtt=\d", out, re.MULTILINE)) == ["n1", "n2", "n3"]
    assert "3 replies" in out


async def test_server_info_by_name(cluster: Cluster, nats: Tool) -> None:
    out = (await nats.run("server", "info", "n2")).out
    parsed = {name.strip(): value for name, _, value in (line.partition(": ") for line in out.splitlines())}
    assert out.startswith("Server information for n2 (N")
    assert parsed["Version"] == "2.15.1"
    assert parsed["Host"] == f"127.0.0.1:{cluster['n2'].port('cluster')}"  # the last Host line is the cluster's
    assert f"Host: 127.0.0.1:{cluster['n2'].client_port}" in out
    assert parsed["Maximum Payload"] == "1.0 MiB"


async def test_connections_are_reported_with_their_traffic(cluster: Cluster, nats: Tool) -> None:
    async with worker(cluster["n2"]):
        connections, per_server = parse_tables((await nats.run("server", "report", "connections")).out)
    [row] = [row for row in connections if row["Name"] == "shop worker"]
    assert (row["Server"], row["Cluster"], row["Account"], row["Subs"]) == ("n2", "C", "SHOP", "3")
    assert (row["In Msgs"], row["In Bytes"], row["Out Msgs"]) == ("5", "50 B", "0")
    assert {row["Server"]: row["Connections"] for row in per_server} == {"n1": "1", "n2": "1"}


async def test_account_report_sums_all_servers(cluster: Cluster, nats: Tool) -> None:
    async with worker(cluster["n2"], "bank"), worker(cluster["n3"], "bank"):
        [accounts] = parse_tables((await nats.run("server", "report", "accounts")).out)
    [row] = [row for row in accounts if row["Account"] == "BANK"]
    assert (row["Connections"], row["In Msgs"], row["In Bytes"], row["Subs"]) == ("2", "10", "100 B", "6")


async def test_route_and_health_reports(nats: Tool) -> None:
    [routes] = parse_tables((await nats.run("server", "report", "routes")).out)
    assert len([row for row in routes if "rid:" in row["ID"]]) == 24
    [health] = parse_tables((await nats.run("server", "report", "health")).out)
    assert {row["Server"]: row["Status"] for row in health[:3]} == dict.fromkeys(("n1", "n2", "n3"), "ok (200)")


async def test_server_check_commands(cluster: Cluster, nats: Tool, tmp_path: Path) -> None:
    shop = nats_as("shop", cluster["n3"], tmp_path)
    assert (await shop.run("server", "check", "connection")).out.startswith("OK Connection OK:connected to")
    async with worker(cluster["n2"]):
        healthy = await nats.run("server", "check", "server", "--name", "n2")
        limits = ("--conn-warn", "1", "--conn-critical", "1")
        full = await nats.run("server", "check", "server", "--name", "n2", *limits, fails=True)
    assert re.match(r"OK n2 \| uptime=[\d.]+s cpu=[\d.]+% mem=\d{7,} connections=1 subscriptions=\d+", healthy.out)
    assert full.out.startswith("CRITICAL n2 Crit:Connections 1.00")
    exposed = await nats.run("server", "check", "server", "--name", "n3", "--format", "prometheus")
    assert 'nats_server_check_server_connections{item="n3"} 0' in exposed.out
    assert (
        "OK:Valid response" in (await nats.run("server", "check", "request", "--subject", "$SYS.REQ.SERVER.PING")).out
    )


async def test_server_request_commands(cluster: Cluster, nats: Tool) -> None:
    async with worker(cluster["n2"]) as client:
        cid = client.info["client_id"]
        connections = await server_request(nats, "connections", "3", "--subscriptions", "--filter-account", "SHOP")
        [row] = connections["n2"]["data"]["connections"]
        assert (row["cid"], row["in_bytes"], len(row["subscriptions_list_detail"])) == (cid, 50, 3)
        assert connections["n1"]["data"]["connections"] == []
        kicked = await nats.run("server", "request", "kick", str(cid), connections["n2"]["server"]["id"])
        assert '"error"' not in kicked.out
        await client.expect_closed()
    variables = await server_request(nats, "variables", "3")
    assert {name: response["data"]["port"] for name, response in variables.items()} == {
        name: server.client_port for name, server in cluster.items()
    }
    routes = await server_request(nats, "routes", "3")
    assert {response["data"]["num_routes"] for response in routes.values()} == {8}
    accounts = await server_request(nats, "accounts", "3")
    assert {"SYS", "SHOP", "BANK"} <= set(accounts["n3"]["data"]["accounts"])
    for kind, key in (
        ("gateways", "outbound_gateways"),
        ("leafnodes", "leafnodes"),
        ("subscriptions", "total"),
        ("jetstream", "streams"),
    ):
        responses = await server_request(nats, kind, "3")
        assert len(responses) == 3 and all(key in response["data"] for response in responses.values()), kind
    health = await server_request(nats, "jetstream-health", "3")
    assert {response["data"]["status"] for response in health.values()} == {"ok"}


async def test_server_config_reload(cluster: Cluster, nats: Tool) -> None:
    before = (await server_request(nats, "variables", "3"))["n3"]
    result = await nats.run("server", "config", "reload", before["server"]["id"], "--force")
    assert "Server information for n3 (N" in result.out
    after = (await server_request(nats, "variables", "3"))["n3"]
    assert after["data"]["config_load_time"] > before["data"]["config_load_time"]


async def test_connections_are_balanced(cluster: Cluster, nats: Tool) -> None:
    """Some of the clients on the overloaded server are disconnected."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(worker(cluster["n2"], "bank")) for _ in range(6)]
        await nats.run("server", "cluster", "balance", "--account", "BANK", "--force", "1s")
        remaining = (await server_request(nats, "connections", "3", "--filter-account", "BANK"))["n2"]["data"][
            "num_connections"
        ]
        assert 0 < remaining < len(clients)


async def test_watch_servers_and_accounts(cluster: Cluster, nats: Tool) -> None:
    async with worker(cluster["n3"]), nats.running_in_terminal("server", "watch", "servers") as terminal:
        await eventually(lambda: {"n1", "n2", "n3"} <= set(re.findall(r"\bn[123]\b", terminal.text())), within_s=20)
    async with nats.running_in_terminal("server", "watch", "accounts") as terminal:

        async def is_seen() -> bool:
            """Connect a client to trigger an account event, and return whether the account is shown."""
            async with worker(cluster["n3"]):
                return "│ SHOP " in terminal.text()

        await eventually(is_seen, within_s=20, what="the account in the table")


async def test_events_show_connects_and_disconnects(cluster: Cluster, nats: Tool) -> None:
    async with nats.running("events", "--short") as events:
        client_ids = set[int]()

        async def has_events() -> bool:
            """Connect and disconnect a client, and return whether the CLI has printed both events for any client."""
            async with worker(cluster["n2"], "bank") as client:
                client_ids.add(client.info["client_id"])
            parsed = re.findall(r"\[(\w+)\] user: bank cid: (\d+) in account BANK(: Client Closed)?\n", events.text())
            return any(
                {("Connection", str(cid), ""), ("Disconnection", str(cid), ": Client Closed")} <= set(parsed)
                for cid in client_ids
            )

        await eventually(has_events, within_s=20, what="a connect and a disconnect event")


async def test_account_info_commands(cluster: Cluster, nats: Tool, tmp_path: Path) -> None:
    seen_by_system = (await nats.run("server", "account", "info", "SHOP")).out
    assert "Account information for account SHOP" in seen_by_system
    assert "Subject: $SYS.REQ.USER.INFO from subject $SYS.REQ.USER.SHOP.INFO in account SYS" in seen_by_system
    own = (await nats_as("shop", cluster["n3"], tmp_path).run("account", "info")).out
    assert re.search(r"User: shop\n +Account: SHOP", own) and "Connected Server Name: n3" in own


async def test_nats_top_shows_connections(cluster: Cluster, tmp_path: Path) -> None:
    port = str(cluster["n2"].monitor_port)
    top = Tool(
        "nats-top", home=tmp_path, base_args=["-s", "127.0.0.1", "-m", port, "-r", "1", "-u", "-l", ",", "-o", "-"]
    )
    async with worker(cluster["n2"]):
        for sort_key in ("cid", "subs", "msgs_from", "bytes_to", "last", "idle", "uptime", "start", "rtt", "pending"):
            out = (await top.run("-sort", sort_key)).out
            assert "NATS server version,2.15.1," in out and "Connections Polled:,1" in out
            assert re.search(r"^127\.0\.0\.1:\d+,\d+,shop worker,3,0,0,5,0,50,raw,", out, re.MULTILINE), out
            assert "shop.orders.1" in out
