"""Cluster topology updates sent to clients."""

from __future__ import annotations

import pytest

from tests.kit.clusters import PAIRS, cluster_config, connected_client, pair_name, wait_for_delivery
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
USER = "authorization { user: u, password: p }\n"


@pytest.mark.parametrize("config", ["", USER], ids=["open", "credentials"])
@pairs
async def test_connecting_client_learns_of_new_server(kinds: Kinds, config: str) -> None:
    """A server joins between the client's initial INFO and its CONNECT. The INFO after the first PONG lists it."""
    credentials = {"user": "u", "pass": "p"} if config else {}
    async with running_server(kinds[0], config=cluster_config() + config) as seed, raw_client(seed) as slow:
        initial_urls = slow.info.get("connect_urls", [])
        joining = cluster_config(routes=(seed.port("cluster"),)) + config
        async with (
            running_server(kinds[1], config=joining) as joiner,
            connected_client(seed, **credentials) as a,
            connected_client(joiner, **credentials) as b,
        ):
            await wait_for_delivery(a, b, "joined")
            await slow.send_connect(verbose=False, protocol=1, **credentials)
            await slow.ping_pong()
            info = await slow.expect_info()
            assert info["connect_urls"] == [
                f"127.0.0.1:{seed.client_port}",
                f"127.0.0.1:{joiner.client_port}",
            ], f"at first: {initial_urls}"
