"""`max_connect_line`, which nats-server 2.15.1 lacks."""

from tests.conformance.leafnodes.test_reload import reload
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, expect_start_failure, running_server

OURS = ServerKind.NATSFLEET
LISTENER = 'leafnodes { listen: "127.0.0.1:-1" }\n'
EXCEEDED = "maximum control line exceeded"


async def test_connect_has_a_limit_of_its_own(login, dial):
    config = LISTENER + "max_control_line: 200, max_connect_line: 10000"
    async with running_server(OURS, config=config, monitoring=True) as server:
        client = await login(server, name="n" * 9000)
        await client.send(b"SUB %b 1\r\n" % (b"s" * 300))
        await client.expect_err_and_close(EXCEEDED)
        async with leaf_peer(server) as leaf:
            await leaf.join(padding="n" * 9000)
        endless = await dial(server)
        await endless.send(b"CONNECT " + b"n" * 10_100)
        await endless.expect_err_and_close(EXCEEDED)

        assert "Reloaded: max_connect_line = 100" in await reload(server, LISTENER + "max_connect_line: 100")
        assert (await get(server, "/varz")).json()["max_connect_line"] == 100
        client = await dial(server)
        await client.send_connect(name="n" * 200)
        await client.expect_err_and_close(EXCEEDED)


def test_negative_limit_is_refused():
    code, output = expect_start_failure(OURS, config="max_connect_line: -1")
    assert code == 1 and "max_connect_line" in output and "negative" in output
