"""A WebSocket client cannot choose the address under which it is reported."""

from __future__ import annotations

import trio

from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind, running_server
from tests.kit.websocket_client import UpgradeRequest, send_upgrade

FORWARDED = "198.51.100.7"


async def test_forwarded_address_counts_only_from_a_trusted_proxy() -> None:
    """The PROXY header gives the test's connections their addresses."""
    [port] = free_ports(1)
    config = f"""
        websocket {{ listen: "127.0.0.1:{port}", no_tls: true, proxy_protocol: true }}
        fleet {{ console {{ trusted_proxies: "192.0.2.0/28" }} }}
    """
    async with running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server:

        async def list_addresses() -> list[str]:
            return [each["ip"] for each in (await get(server, "/connz?state=all")).json()["connections"]]

        for peer in ("192.0.2.1", "127.0.0.1", "192.0.2.99"):
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(f"PROXY TCP4 {peer} 127.0.0.1 5000 {port}\r\n".encode())
                await send_upgrade(stream, UpgradeRequest(headers={"X-Forwarded-For": FORWARDED}))

        async def are_listed() -> bool:
            return len(await list_addresses()) == 3

        await eventually(are_listed)
        assert await list_addresses() == [FORWARDED, FORWARDED, "192.0.2.99"]
