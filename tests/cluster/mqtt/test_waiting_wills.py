"""A will waits until the user's stream has room for it, and is stored before the client's later messages."""

import base64

from tests.cluster.mqtt.test_stream_acks import QUOTA_EXCEEDED, read_stream
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.mqtt import mqtt_block, unique


async def create_full_stream(js, name):
    await js.create_stream(name, max_msgs=1, discard="new")
    await js.publish(f"{name}.filler")


async def make_room(js, name):
    await js.api(f"STREAM.UPDATE.{name}", name=name, subjects=[f"{name}.>"], discard="new")


async def count_session_wills(js):
    found = await js.api("STREAM.MSG.GET.$MQTT_sessions", last_by_subj="$MQTT.sessions.*.state.*")
    return base64.b64decode(found["message"].get("data", "")).count(b'"packet"')


async def test_will_waits_for_room_across_a_restart(fleet, mqtt5):
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block())
    async with jetstream_client(fleet["n1"]) as js:
        await create_full_stream(js, "STATUS")
        device = await mqtt5(fleet["n1"], will={"topic": "STATUS/device", "payload": "gone", "qos": 0})
        device.cut()
        await eventually(lambda: count_session_wills(js))
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        await eventually(js.is_available)
        await make_room(js, "STATUS")
        await js.wait_for_messages("STATUS", 2)
        assert await read_stream(js, "STATUS") == [b"x", b"gone"]

        async def is_forgotten():
            return await count_session_wills(js) == 0

        await eventually(is_forgotten)


async def test_client_returns_while_its_will_waits_and_does_not_overtake_it(server, mqtt5):
    name, watcher = unique(), await mqtt5(server)
    topic = f"{name}/device"
    await watcher.subscribe(topic, 1)
    async with jetstream_client(server) as js:
        await create_full_stream(js, name)
        device = await mqtt5(server, name, will={"topic": topic, "payload": "gone", "qos": 1})
        device.cut()
        assert await watcher.payloads(1) == [b"gone"]
        device = await mqtt5(server, name)
        await make_room(js, name)

        async def is_accepted():
            return await device.publish(topic, "back", 1) != QUOTA_EXCEEDED

        await eventually(is_accepted)
        assert await read_stream(js, name) == [b"x", b"gone", b"back"]
    assert await watcher.payloads(1) == [b"back"]


async def test_will_that_its_stream_can_never_accept_delays_nothing(server, mqtt5):
    name = unique()
    topic = f"{name}/device"
    async with jetstream_client(server) as js:
        await js.create_stream(name, max_msg_size=200)
        device = await mqtt5(server, name, will={"topic": topic, "payload": "m" * 200, "qos": 1})
        device.cut()
        device = await mqtt5(server, name)
        assert await device.publish(topic, "back", 1) == 0
        assert await read_stream(js, name) == [b"back"]
