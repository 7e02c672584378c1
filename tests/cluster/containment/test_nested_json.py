"""JSON that is nested too deeply is rejected wherever it arrives, and disturbs no other connection."""

from __future__ import annotations

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.mqtt import mqtt_block
from tests.kit.servers import ServerKind, start_server

NESTED = b'{"format":1,"x":' + b"[" * 1500 + b"]" * 1500 + b"}"
REASON = "JSON is nested more than 256 levels deep"


@pytest.fixture
def server():
    config = JETSTREAM + mqtt_block() + 'trace: true\nleafnodes { listen: "127.0.0.1:-1" }'
    running = start_server(ServerKind.NATSFLEET, config=config)
    yield running
    running.stop()


@pytest.mark.parametrize("operation", [b"INFO", b"CONNECT"])
async def test_from_a_client(server, login, operation):
    other, sender = await login(server), await login(server)
    await sender.send(b"%s %s\r\n" % (operation, NESTED))
    await sender.expect_closed()
    await other.ping_pong()


async def test_from_a_leafnode_before_its_login(server, login):
    other = await login(server)
    async with leaf_peer(server) as leaf:
        await leaf.send(b"CONNECT %s\r\n" % NESTED)
        await leaf.read_until_closed()
    await eventually(lambda: REASON in server.log_text())
    await other.ping_pong()


async def test_in_an_api_request(server):
    async with jetstream_client(server) as js:
        assert REASON in (await js.request("$JS.API.STREAM.CREATE.S", NESTED)).json()["error"]["description"]


async def test_in_an_advisory_and_a_session_record(server, mqtt3):
    device = await mqtt3(server)
    async with jetstream_client(server) as js:
        await js.client.publish("$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.$MQTT_msgs", NESTED)
        [subjects] = (await js.api("STREAM.INFO.$MQTT_sessions"))["config"]["subjects"]
        await js.publish(subjects.replace(">", "state.x"), NESTED)
    await eventually(lambda: f"a session record is invalid: {REASON}" in server.log_text(), within_s=30)
    await mqtt3(server)
    assert await device.subscribe("topic", 1) == 1
