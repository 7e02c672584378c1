"""Reloading the cluster block with live routes, mixing natsfleet and nats-server."""

from __future__ import annotations

from typing import Any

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
    wait_for_routes,
)
from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind
from tests.kit.superclusters import read_until_pong

X: dict[str, Any] = {"user": "x", "pass": "x"}


async def get_compression_modes(server: Server) -> set[str]:
    return {row["compression"] for row in (await get_json(server, "/routez"))["routes"]}


async def is_delivered(publisher: RawClient, subscriber: RawClient, subject: str, *, at: Server) -> bool:
    """Publish on `subject` in account X and return whether the subscriber, a client of `at`, receives it."""
    await publisher.publish(subject, b"?")
    # The marker follows the message over the same route, and all permissions in these tests allow it.
    async with connected_client(at, **X) as observer:
        await wait_for_delivery(publisher, observer, "b.marker")
    return bool(await read_until_pong(subscriber))


async def wait_for_delivery_state(
    publisher: RawClient, subscriber: RawClient, subject: str, *, at: Server, expected: bool
) -> None:
    async def matches() -> bool:
        return await is_delivered(publisher, subscriber, subject, at=at) == expected

    await eventually(matches, within_s=15, what=f"{subject} to be delivered: {expected}")


def get_route_ports(servers: tuple[Server, Server]) -> list[tuple[int, ...]]:
    """Return the route ports that each server solicits."""
    return [(), (servers[0].port("cluster"),)]


@pairs
@pytest.mark.parametrize("index", [0, 1], ids=["seed", "joiner"])
async def test_reload_changes_permissions(kinds: Kinds, index: int) -> None:
    """Restrict imports, then exports, then remove the restrictions."""
    async with pooled_pair(kinds) as servers:
        routes = get_route_ports(servers)[index]
        no_echo = X | {"echo": False}
        async with (
            connected_client(servers[index], **no_echo) as own,
            connected_client(servers[1 - index], **no_echo) as other,
        ):
            await wait_for_delivery(own, other, "joined")
            for server in servers:
                await wait_for_routes(server, POOL + 1)
            before = await get_route_ids(servers[index])
            for client in (own, other):
                await client.subscribe("a.1")
                await client.subscribe("b.1", sid="2")
                await client.ping_pong()

            async def check(*, imported: bool, exported: bool) -> None:
                await wait_for_delivery_state(other, own, "a.1", at=servers[index], expected=imported)
                await wait_for_delivery_state(own, other, "a.1", at=servers[1 - index], expected=exported)
                await wait_for_delivery_state(other, own, "b.1", at=servers[index], expected=True)
                await wait_for_delivery_state(own, other, "b.1", at=servers[1 - index], expected=True)

            async def set_to(extra: str) -> None:
                await reload(servers[index], cluster_config(routes=routes, more=extra) + USERS)

            await check(imported=True, exported=True)
            await set_to('permissions { import: "b.>" }')
            await check(imported=False, exported=True)
            await set_to('permissions { export: "b.>" }')
            await check(imported=True, exported=False)
            await set_to("")
            await check(imported=True, exported=True)
            assert await get_route_ids(servers[index]) == before, "routes must not reconnect"


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("index", [0, 1], ids=["seed", "joiner"])
async def test_reload_changes_compression(kinds: Kinds, index: int) -> None:
    async with pooled_pair(kinds) as servers:
        routes = get_route_ports(servers)[index]
        async with connected_client(servers[0], **X) as a, connected_client(servers[1], **X) as b:
            await wait_for_delivery(a, b, "joined")
            for mode, expected in (
                ("s2_fast", "s2_fast"),
                ("s2_better", "s2_better"),
                ("off", "off"),
                ("s2_best", "s2_best"),
            ):
                await reload(servers[index], cluster_config(routes=routes, more=f"compression: {mode}") + USERS)

                async def is_negotiated(expected: str = expected) -> bool:
                    return await get_compression_modes(servers[index]) == {expected}

                await eventually(is_negotiated, within_s=15, what=f"all connections to be {expected}")
                for server in servers:
                    await wait_for_routes(server, POOL + 1)
                await wait_for_delivery(a, b, "there")
                await wait_for_delivery(b, a, "back")


@pairs
async def test_reload_removes_and_adds_route(kinds: Kinds) -> None:
    async with pooled_pair(kinds) as (seed, joiner):
        routes = (seed.port("cluster"),)
        await wait_for_routes(joiner, POOL + 1)
        await reload(joiner, cluster_config() + USERS)
        for server in (seed, joiner):
            await wait_for_routes(server, 0)
        await reload(joiner, cluster_config(routes=routes) + USERS)
        for server in (seed, joiner):
            await wait_for_routes(server, POOL + 1)
        async with connected_client(seed, **X) as a, connected_client(joiner, **X) as b:
            await wait_for_delivery(a, b, "there")
            await wait_for_delivery(b, a, "back")


@pairs
async def test_rolling_password_change(kinds: Kinds) -> None:
    """The soliciting server is rejected until both sides have the same password."""

    def block(password: str, *routes: int) -> str:
        extra = f"authorization {{ user: r, password: {password} }}"
        return cluster_config(more=extra, routes=routes).replace("nats://", f"nats://r:{password}@") + USERS

    async with pooled_pair(kinds, seed="authorization { user: r, password: old }") as (seed, joiner):
        port = seed.port("cluster")
        # If nats-server is reloaded during its first connection attempt, it may permanently abandon one route.
        min_failures = 2 if kinds[1] is ServerKind.NATS_SERVER else 1
        await eventually(
            lambda: seed.log_text().count("authentication error") >= min_failures, what="the first dials to end"
        )
        await reload(joiner, block("old", port))
        for server in (seed, joiner):
            await wait_for_routes(server, POOL + 1)
        await reload(seed, block("new"))
        for server in (seed, joiner):
            await wait_for_routes(server, 0)
        await reload(joiner, block("new", port))
        for server in (seed, joiner):
            await wait_for_routes(server, POOL + 1)


@pairs
async def test_cluster_rename_keeps_routes(kinds: Kinds) -> None:
    async with (
        pooled_pair(kinds) as servers,
        connected_client(servers[0], **X) as a,
        connected_client(servers[1], **X) as b,
    ):
        await wait_for_delivery(a, b, "joined")

        async def pools_are_complete() -> bool:
            """Avoid /varz, where nats-server keeps the cluster name that it first reported."""
            return all([(await get_json(server, "/routez"))["num_routes"] == POOL + 1 for server in servers])

        await eventually(pools_are_complete, within_s=20)
        before = await get_route_ids(servers[0])
        for index, routes in enumerate(get_route_ports(servers)):
            await reload(servers[index], cluster_config(name="RENAMED", routes=routes) + USERS)
            await wait_for_delivery(a, b, f"there.{index}")
        assert await get_route_ids(servers[0]) == before

        async def are_renamed() -> bool:
            return all([(await get_json(server, "/varz"))["cluster"]["name"] == "RENAMED" for server in servers])

        await eventually(are_renamed, what="both servers to report the new name")


EXPORTING = """
accounts {{
    X {{ users: [{{user: x, password: x}}], exports: [{{stream: "s.>"}}, {{service: "q"}}] }}
    Y {{ users: [{{user: y, password: y}}]{imports} }}
    $SYS {{ users: [{{user: s, password: s}}] }}
}}
"""


@pairs
@pytest.mark.parametrize("index", [0, 1], ids=["seed", "joiner"])
async def test_reloaded_imports_work_across_route(kinds: Kinds, index: int) -> None:
    imports = ', imports: [{stream: {account: X, subject: "s.>"}}, {service: {account: X, subject: "q"}}]'
    without, imported = EXPORTING.format(imports=""), EXPORTING.format(imports=imports)
    async with pooled_pair(kinds) as servers:
        routes = get_route_ports(servers)
        for side in (0, 1):
            await reload(servers[side], cluster_config(routes=routes[side]) + without)
        y = {"user": "y", "pass": "y"}
        async with (
            connected_client(servers[index], **y) as importer,
            connected_client(servers[1 - index], **X) as exporter,
        ):
            async with connected_client(servers[index], **X) as near:
                await wait_for_delivery(near, exporter, "joined")
            await importer.subscribe("s.1")
            await exporter.subscribe("q", sid="5")
            for client in (importer, exporter):
                await client.ping_pong()
            assert not await is_delivered(exporter, importer, "s.1", at=servers[index])
            await reload(servers[index], cluster_config(routes=routes[index]) + imported)
            await wait_for_delivery_state(exporter, importer, "s.1", at=servers[index], expected=True)
            await importer.send(b"SUB answer 6\r\nPUB q answer 3\r\nask\r\n")
            request = await exporter.expect_message(within_s=10)
            await exporter.publish(request.reply, b"told")
            response = await importer.expect_message(within_s=10)
            assert (response.subject, response.payload) == ("answer", b"told")
            await reload(servers[index], cluster_config(routes=routes[index]) + without)
            await wait_for_delivery_state(exporter, importer, "s.1", at=servers[index], expected=False)
