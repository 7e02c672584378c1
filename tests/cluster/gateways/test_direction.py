"""Each gateway connection carries messages in one direction, and interest in the other."""

import pytest

from tests.kit.gateway_peer import fake_gateway, gateway_config
from tests.kit.servers import ServerKind, running_server


@pytest.mark.parametrize("frame", [b"RMSG $G in 1\r\nx\r\n", b"HMSG $G in 12 12\r\nNATS/1.0\r\n\r\n\r\n"])
async def test_message_on_an_outbound_connection_closes_it(login, frame):
    """The server that was dialed has presented no password."""
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port})
        async with running_server(ServerKind.NATSFLEET, config=config) as server, other.accept_and_sync() as peer:
            client = await login(server)
            await client.subscribe("in")
            await peer.send(frame)
            assert not await peer.is_accepted()
            await client.ping_pong()
