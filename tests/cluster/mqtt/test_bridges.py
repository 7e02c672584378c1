"""Other brokers, which set the highest bit of the protocol level."""

import pytest

from tests.kit.mqtt import unique
from tests.kit.raw_mqtt import CONNACK, PUBACK, PUBLISH, ack, field, packet, raw_mqtt

RETAIN = 0x01


@pytest.mark.parametrize("qos", [0, 1])
@pytest.mark.parametrize("protocol", [field("MQTT") + b"\x84", field("MQIsdp") + b"\x83"], ids=["3.1.1", "3.1"])
async def test_bridge_gets_no_echo_and_sees_the_retain_flag(server, mqtt3, protocol, qos):
    root, lamp = unique(), await mqtt3(server)
    await lamp.subscribe(f"{root}/own", qos)
    async with raw_mqtt(server) as bridge:
        await bridge.send(packet(0x10, protocol + b"\x02\0\0" + field(unique())))
        await bridge.expect(packet(CONNACK, b"\0\0"))
        assert await bridge.subscribe(f"{root}/#", qos) == qos
        await bridge.send(bridge.publish_packet(f"{root}/own", b"own", qos=qos))
        if qos:
            await bridge.expect(ack(PUBACK, 1))
        assert await lamp.payloads(1) == [b"own"]

        await lamp.publish(f"{root}/other", "other", qos, retain=True)
        first, body = await bridge.next_packet()
        assert first == PUBLISH | qos << 1 | RETAIN
        assert body.endswith(b"other")
