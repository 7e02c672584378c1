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


async def send_copies(device, hub, js, copies):
    """Send pairs of a subject and a payload as a site, and wait until the hub's two streams have handled them."""
    headers = b"NATS/1.0\r\nNatsfleet-Quota: other 1000000\r\n\r\n"
    async with device.connect(hub) as site:
        for subject, payload in copies:
            sizes = b"%d %d" % (len(headers), len(headers) + len(payload))
            await site.send(b"HMSG %s %s\r\n%s%s\r\n" % (subject.encode(), sizes, headers, payload))
        await site.send(b"PING\r\n")
        while not (line := await site.line()).startswith(b"PONG"):
            assert line, "the hub has closed the link"
    for subject in ("$MQTT.msgs.unwanted", "$MQTT.rmsgs.barrier"):
        assert (await js.publish(subject))["seq"]


async def is_admitted(device, hub):
    return not await device.try_login(hub)


async def count_messages(js, stream, subject):
    return (await js.api(f"STREAM.INFO.{stream}", subjects_filter=subject))["state"].get("subjects") or {}


async def test_site_queues_and_retains_no_more_than_its_limit(fleet, mqtt5):
    """A small message counts as 1 KiB, so a site has room for three in each stream."""
    hub = EdgeHub(fleet, edge=f"{GRANTS}, max_mqtt_bytes: 3KB", more=mqtt_block())
    shop, other = [Device((await hub.add(name))["token"]) for name in ("shop", "other")]
    office = await mqtt5(fleet["n1"], "office", SessionExpiryInterval=600)
    await office.subscribe("both/queued", 1)
    await office.disconnect()

    def retained(*names, payload=b"m"):
        return [(f"$MQTT.rmsgs.both.{name}", payload) for name in names]

    def queued(*payloads):
        return [("$MQTT.msgs.both.queued", payload) for payload in payloads]

    async def list_retained(js):
        return "".join(sorted(subject[-1] for subject in await count_messages(js, "$MQTT_rmsgs", "*.*.both.>")))

    async with jetstream_client(fleet["n1"]) as js:
        await send_copies(shop, fleet["n1"], js, retained(*"abcde") + queued(b"1", b"2", b"3", b"4"))
        await send_copies(other, fleet["n1"], js, retained("x") + queued(b"other"))
        assert await list_retained(js) == "abcx"
    fleet["n1"].stop()
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        await js.wait_for_messages("$MQTT_msgs", 4)
        await eventually(lambda: is_admitted(shop, fleet["n1"]))
        copies = retained("f") + retained("a", payload=b"new") + retained("a", payload=b"m" * 2000) + queued(b"5")
        await send_copies(shop, fleet["n1"], js, copies)
        assert await list_retained(js) == "abcx"
        office = await mqtt5(fleet["n1"], "office", clean=False)
        assert await office.payloads(4) == [b"1", b"2", b"3", b"other"]
        await office.subscribe("both/a", 1)
        assert await office.payloads(1) == [b"new"]

        await js.wait_for_messages("$MQTT_msgs", 0)
        await js.api("STREAM.PURGE.$MQTT_rmsgs")
        await send_copies(shop, fleet["n1"], js, retained(*"ghij") + queued(b"6"))
        assert await list_retained(js) == "ghi"
        assert await office.payloads(1) == [b"6"]
