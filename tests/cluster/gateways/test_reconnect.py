"""A gateway carries messages one way, so a cluster can answer requests only once it has dialed back."""

import trio

from tests.kit.gateway_peer import fake_gateway, gateway_config, gateway_peer
from tests.kit.servers import ServerKind, running_server


async def test_inbound_connection_ends_the_wait_before_dialing_back():
    async with fake_gateway() as remote:
        config = gateway_config(remotes={"GB": remote.port}, more="connect_backoff: true")
        async with running_server(ServerKind.NATSFLEET, config=config) as server:
            for _ in range(4):  # the next attempt is due 8 s after the fourth
                async with remote.accept():
                    pass
            async with gateway_peer(server) as peer:
                await peer.announce("B1", gateway="GB")
                with trio.fail_after(6):
                    async with remote.accept_and_sync():
                        pass
