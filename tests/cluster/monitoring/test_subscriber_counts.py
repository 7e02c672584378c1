"""`$SYS.DEBUG.SUBSCRIBERS` covers all routers and servers."""

from __future__ import annotations

import pytest

from tests.conftest import Dial
from tests.kit.clusters import PAIRS, clustered_pair, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.servers import ServerKind, running_server
from tests.kit.system_client import SystemClient, system_client

CONFIG = "accounts { SYS { users: [{user: sys, password: sys}] } }\nsystem_account: SYS\n"
SYS = {"user": "sys", "pass": "sys"}


async def wait_for_count(system: SystemClient, query: bytes, expected: int) -> None:
    """A server that responds too late is left out of a count."""

    async def is_expected() -> bool:
        return bool(await system.request("$SYS.DEBUG.SUBSCRIBERS", query) == expected)

    await eventually(is_expected)


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
async def test_servers_add_their_counts(kinds: tuple[ServerKind, ServerKind], login: Dial) -> None:
    async with clustered_pair(kinds, config=CONFIG) as (first, second), system_client(first) as system:
        await wait_for_delivery(await login(second, **SYS), system.client, "probe")
        for server in (first, second, second):
            await (await login(server, **SYS)).subscribe("x.1", queue="q" if server is second else "")
        await wait_for_count(system, b"x.1", 3)
        await wait_for_count(system, b"x.* q", 2)


async def test_routers_add_their_counts(login: Dial) -> None:
    async with running_server(ServerKind.NATSFLEET, config=CONFIG + "fleet { routers: 2 }") as server:
        askers = [await SystemClient(await login(server, **SYS)).open() for _ in range(8)]
        for asker in askers:
            await asker.client.subscribe("x.1")
        for asker in askers:
            await wait_for_count(asker, b"x.1", 8)
