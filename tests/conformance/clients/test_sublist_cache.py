"""`no_sublist_cache` disables the match cache without affecting delivery."""

from __future__ import annotations

import pytest

from tests.conftest import Dial, StartServer
from tests.kit import monitoring


@pytest.mark.parametrize("cache_enabled", [True, False])
async def test_delivery_with_and_without_cache(shared_server: StartServer, login: Dial, cache_enabled: bool) -> None:
    server = shared_server(f"no_sublist_cache: {str(not cache_enabled).lower()}", monitoring=True)
    client = await login(server)
    await client.subscribe("many.>")
    for number in range(20):
        await client.send(f"PUB many.{number % 7} 2\r\nhi\r\n".encode())
        await client.expect(f"MSG many.{number % 7} 1 2\r\nhi\r\n".encode())
    page = (await monitoring.get(server, "/subsz")).json()
    assert bool(page["num_cache"]) is cache_enabled
    assert bool(page["max_fanout"]) is cache_enabled
    assert cache_enabled or page["cache_hit_rate"] == 0
