"""`/healthz?leaf-remotes-connected`."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind, running_server

OURS = ServerKind.NATSFLEET


@pytest.mark.parametrize("more", ["", JETSTREAM], ids=["core", "jetstream"])
async def test_health_follows_the_remotes_on_request(more):
    (port,) = free_ports(1)
    config = f'{more}leafnodes {{ reconnect: 1, remotes: [{{ url: "nats://127.0.0.1:{port}" }}] }}'
    async with running_server(OURS, config=config, monitoring=True) as leaf:

        async def has_status(status, query="leaf-remotes-connected"):
            return (await get(leaf, f"/healthz?{query}")).status == status

        await eventually(lambda: has_status(200, ""))
        assert await has_status(200, "leaf-remotes-connected=false")
        page = await get(leaf, "/healthz?leaf-remotes-connected=true")
        assert (page.status, page.json()["error"]) == (503, "0 of 1 leafnode remotes are connected")
        async with running_server(OURS, config=f'leafnodes {{ listen: "127.0.0.1:{port}" }}'):
            await eventually(lambda: has_status(200))
        await eventually(lambda: has_status(503))


@pytest.mark.parametrize("more", ["", JETSTREAM], ids=["core", "jetstream"])
async def test_system_request_refuses_the_option_that_it_cannot_check(login, more):
    async with running_server(OURS, config=more + "accounts { $SYS { users: [{user: s, password: s}] } }") as server:
        client = await login(server, user="s", **{"pass": "s"})
        await client.subscribe("answer")
        await client.send(b'PUB $SYS.REQ.SERVER.PING.HEALTHZ answer 31\r\n{"leaf-remotes-connected":true}\r\n')
        health = (await client.expect_message()).json()["data"]
        assert health["status_code"] == 400 and "leaf-remotes-connected" in health["error"]
