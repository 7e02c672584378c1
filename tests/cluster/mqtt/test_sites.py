"""Messages with QoS 1 and 2 and retained messages cross the link of an enrolled site as far as its grants go."""

from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.edge_hub import Device, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.mqtt import mqtt_block

GRANTS = 'publish: ["up.{{site()}}.>", "both.>"], subscribe: ["down.{{site()}}.>", "both.>"]'


async def check_direction(sender, receiver, *, granted, denied):
    """The denied topics come first, so each would arrive before the granted one."""
    await receiver.subscribe("+/+/state", 2)
    for qos in (1, 2):
        for topic in (*denied, granted):
            assert await sender.publish(f"{topic}/state", "m", qos, retain=True) == 0
        message = await receiver.next_message()
        assert (message.topic, message.qos) == (f"{granted}/state", qos)
    await receiver.unsubscribe("+/+/state")
    await receiver.subscribe("+/+/state", 1)
    retained = await receiver.next_message()
    assert (retained.topic, retained.retain) == (f"{granted}/state", True)
    await receiver.expect_nothing()
    await receiver.unsubscribe("+/+/state")
    # The other direction starts without retained messages.
    for topic in (*denied, granted):
        await sender.publish(f"{topic}/state", "", 1, retain=True)
    await receiver.subscribe(f"{granted}/end", 1)
    await sender.publish(f"{granted}/end", "end", 1)
    assert await receiver.payloads(1) == [b"end"]


async def test_stored_messages_follow_the_grants_in_both_directions(fleet, mqtt5):
    hub = EdgeHub(fleet, edge=GRANTS, more=mqtt_block())
    await hub.join((await hub.add("shop"))["token"])
    hub.start_site("shop", mqtt_block())
    office, till = await mqtt5(fleet["n1"]), await mqtt5(fleet["shop"])
    async with connected_client(fleet["n1"]) as at_hub, connected_client(fleet["shop"]) as at_site:
        await wait_for_delivery(at_hub, at_site, "both.down")
        await wait_for_delivery(at_site, at_hub, "both.up")
    await check_direction(till, office, granted="up/shop", denied=("up/other", "down/shop"))
    await check_direction(office, till, granted="down/shop", denied=("down/other", "up/shop"))

    await office.subscribe("up/shop/request", 1)
    for topic in ("both/response", "up/other/response"):
        await till.publish("up/shop/request", "m", 1, ResponseTopic=topic)
    requests = await office.take(2)
    assert [getattr(each.properties, "ResponseTopic", None) for each in requests] == ["both/response", None]
    assert "Violation" not in fleet.logs()


async def test_site_can_neither_answer_for_the_hub_nor_displace_its_messages(fleet, mqtt5):
    hub = EdgeHub(fleet, edge=GRANTS, more=mqtt_block())
    device, office = Device((await hub.add("shop"))["token"]), await mqtt5(fleet["n1"])
    await office.subscribe("down/other/command", 1)
    async with device.connect(fleet["n1"]) as site, jetstream_client(fleet["n1"]) as js:
        headers = b"NATS/1.0\r\nNats-Msg-Id: 7\r\n\r\n"
        await site.send(b"LS+ $MQTT.msgs.>\r\n")
        await site.send(b"HMSG $MQTT.msgs.up.shop.a %d %d\r\n%s\r\n" % (len(headers), len(headers), headers))

        async def is_stored():
            return (await js.state("$MQTT_msgs"))["last_seq"] == 1

        await eventually(is_stored)
        await js.publish("down.other.command", b"open", "Nmqtt-Qos: 1", "Nats-Msg-Id: 7")
        assert await office.payloads(1) == [b"open"]

        await office.publish("down/shop/command", "m", 1)
        while not (line := await site.line()).startswith(b"HMSG "):
            assert line, "the hub has closed the link"
        subject, *sizes = line.split()[1:]
        assert subject == b"$MQTT.msgs.down.shop.command" and all(size.isdigit() for size in sizes)
