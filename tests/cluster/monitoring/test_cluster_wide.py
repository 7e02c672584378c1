"""One monitoring port reports on every server in the cluster, including nats-server."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import system_client
from tests.kit.topologies import replicated

NAMES = ("n1", "n2", "r3")


@asynccontextmanager
async def mixed_cluster() -> AsyncIterator[list[Server]]:
    """Run two natsfleet servers and one nats-server.

    Only the first has a monitoring port; wait until it sees all three.
    """
    async with AsyncExitStack() as stack:
        servers: list[Server] = []
        for name, kind in zip(NAMES, (ServerKind.NATSFLEET, ServerKind.NATSFLEET, ServerKind.NATS_SERVER), strict=True):
            config = f"server_name: {name}\n" + cluster_config(
                routes=tuple(seed.port("cluster") for seed in servers[:1])
            )
            started = running_server(kind, config=config, monitoring=not servers)
            servers.append(await stack.enter_async_context(started))

        async def all_discovered() -> bool:
            pages = await get_json(servers[0], "/varz?server=*")
            return {page.get("server_name") for page in pages.values()} == set(NAMES)

        await eventually(all_discovered)
        yield servers


async def get_json(server: Server, path: str) -> Any:
    return (await get(server, path)).json()


async def test_select_server_by_name_id_or_wildcard() -> None:
    async with (
        mixed_cluster() as servers,
        connected_client(servers[1], name="far") as far,
        connected_client(servers[2], name="real"),
    ):
        first = servers[0]
        assert far.info["server_name"] == "n2"
        for name, server in zip(NAMES, servers, strict=True):
            varz = await get_json(first, f"/varz?server={name}")
            assert (varz["server_name"], varz["port"]) == (name, server.client_port)
            assert (await get_json(first, f"/varz?server={varz['server_id']}"))["server_name"] == name
        assert (await get_json(first, "/varz"))["server_name"] == "n1"
        rows = {name: page["connections"] for name, page in (await get_json(first, "/connz?server=*")).items()}
        assert {name: [row["name"] for row in connections] for name, connections in rows.items()} == {
            "n1": [],
            "n2": ["far"],
            "r3": ["real"],
        }


@pytest.mark.parametrize("path", ["/accstatz?unused=1", "/routez?", "/subsz?", "/jsz?", "/healthz?", "/ipqueuesz?"])
async def test_endpoints_accept_server_parameter(path: str) -> None:
    async with mixed_cluster() as servers:
        pages = await get_json(servers[0], f"{path}&server=*")
        assert list(pages) == list(NAMES)
        for name in NAMES:
            page = await get_json(servers[0], f"{path}&server={name}")
            assert page.get("server_id") == pages[name].get("server_id")


async def test_remote_errors_match_local_errors() -> None:
    async with mixed_cluster() as servers:
        unknown = await get(servers[0], "/varz?server=n9")
        assert (unknown.status, unknown.text) == (404, "Unknown server n9; known servers: n1, n2, r3")
        for name in ("n2", "r3", "*"):
            page = await get(servers[0], f"/connz?sort=foo&server={name}")
            assert (page.status, page.text) == (400, "invalid sorting option: foo")
        assert "goroutine" in (await get(servers[0], "/stacksz?server=r3")).text
        assert "links.py" in (await get(servers[0], "/stacksz")).text


async def test_unresponsive_server_gives_partial_result() -> None:
    async with mixed_cluster() as servers:
        servers[2].signal(signal.SIGSTOP)
        try:
            pages = await get_json(servers[0], "/varz?server=*")
            health = await get(servers[0], "/healthz?server=*")
        finally:
            servers[2].signal(signal.SIGCONT)
        assert pages["r3"] == {"error": {"code": 503, "description": "no response within 3 s"}}
        assert [pages[name]["server_name"] for name in ("n1", "n2")] == ["n1", "n2"]
        assert (health.status, health.json()["n2"]["status"]) == (503, "ok")


async def test_jetstream_node_counts_as_one_server() -> None:
    async with replicated(ServerKind.NATSFLEET) as servers, system_client(servers["c1"]) as system:
        assert (await get(servers["c1"], "/varz")).json()["remotes"] == 2
        pages = (await get(servers["c1"], "/jsz?server=*")).json()
        assert {name: page.get("streams") for name, page in pages.items()} == {"c1": 1, "c2": 1, "c3": 1}
        assert (await system.request("$SYS.REQ.SERVER.ID.STATSZ"))["statsz"]["active_servers"] == 3
