"""MQTT 5 clients and NATS clients: headers, request/reply, queue groups and streams."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block, jetstream_client
from tests.kit.mqtt import mqtt_config, unique
from tests.kit.servers import ServerKind, running_server


async def publish_with_headers(client, subject, headers, payload=b"m"):
    await client.send(
        b"HPUB %s %d %d\r\n%s%s\r\n" % (subject.encode(), len(headers), len(headers + payload), headers, payload)
    )


@pytest.mark.parametrize("qos", [0, 1])
async def test_user_properties_are_headers(server, mqtt5, login, qos):
    topic, device, service = unique(), await mqtt5(server), await login(server, headers=True, echo=False)
    await service.subscribe(topic)
    await device.publish(topic, "m", qos, ContentType="text/plain", UserProperty=[("unit", "°C"), ("a: b", "c")])
    lines = (await service.expect_message()).header.decode().split("\r\n")
    assert {"Content-Type:text/plain", "unit:°C", "Nmqtt-Property:a:%20b=c"} <= set(lines)

    await device.subscribe(topic, qos)
    await publish_with_headers(service, topic, header_block("content-type: a/b", "Unit: K", "Unit: F", "Invalid: \1"))
    received = (await device.next_message()).properties
    assert (received.ContentType, received.UserProperty) == ("a/b", [("Unit", "K"), ("Unit", "F")])


@pytest.mark.parametrize("qos", [0, 1])
async def test_nats_service_answers_mqtt_requests_out_of_order(server, mqtt5, login, qos):
    topic, device, service = unique(), await mqtt5(server), await login(server, headers=True)
    await service.subscribe(topic)
    await device.subscribe(f"{topic}/back", qos)
    for correlation in (b"first", b"second"):
        await device.publish(topic, correlation, qos, ResponseTopic=f"{topic}/back", CorrelationData=correlation)
    await device.publish(topic, "plain", qos, ResponseTopic=f"{topic}/back")
    first, second, plain = [await service.expect_message() for _ in range(3)]
    await service.publish(second.reply, b"to second")
    # nats.py responds with the headers of the request.
    await publish_with_headers(service, first.reply, first.header, b"to first")
    await publish_with_headers(service, plain.reply, plain.header, b"to plain")
    responses = {m.payload: (m.topic, getattr(m.properties, "CorrelationData", None)) for m in await device.take(3)}
    back = f"{topic}/back"
    assert responses == {b"to second": (back, b"second"), b"to first": (back, b"first"), b"to plain": (back, None)}


async def test_device_with_allow_responses_answers_a_nats_request(mqtt5, login):
    users = """authorization { users: [
        { user: app, password: app },
        { user: device, password: device, permissions { publish: "none", allow_responses: true } }
    ] }"""
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config() + users) as server:
        device, app = (
            await mqtt5(server, user="device", password="device"),
            await login(server, user="app", **{"pass": "app"}),
        )
        await device.subscribe("valve/open", 1)
        await app.subscribe("_INBOX.app.1")
        await app.publish("valve.open", reply="_INBOX.app.1")
        topic = (await device.next_message()).properties.ResponseTopic
        assert [await device.publish(topic, "done", 1) for _ in range(2)] == [0, 0x87]
        assert (await app.expect_message()).payload == b"done"


async def test_shared_subscription_is_a_queue_group(server, mqtt5, login):
    topic, device, worker, publisher = unique(), await mqtt5(server), await login(server), await login(server)
    await device.subscribe(f"$share/workers/{topic}", 1)
    await worker.subscribe(topic, queue="workers")
    await publisher.send(b"".join(b"PUB %s 3\r\n%03d\r\n" % (topic.encode(), number) for number in range(100)))
    await publisher.ping_pong()
    await worker.send(b"PING\r\n")
    taken = []
    while (item := await worker.next_item()) != b"PONG\r\n":
        taken.append(item.split(b"\r\n")[1])
    assert 0 < len(taken) < 100
    assert sorted(taken + await device.payloads(100 - len(taken))) == [b"%03d" % number for number in range(100)]


async def test_stream_stores_deduplicates_and_republishes_mqtt_messages(server, mqtt5):
    name, device = unique(), await mqtt5(server)
    async with jetstream_client(server) as js:
        await js.create_stream(name, republish={"src": f"{name}.>", "dest": f"copy.{name}.>"})
        await device.subscribe(f"copy/{name}/#", 1)
        await device.subscribe(f"acks/{name}", 1)
        for _ in range(2):
            await device.publish(f"{name}/a", "m", 1, UserProperty=("Nats-Msg-Id", "1"), ResponseTopic=f"acks/{name}")
        received = sorted((message.topic[:4], b"duplicate" in message.payload) for message in await device.take(3))
        assert received == [("acks", False), ("acks", True), ("copy", False)]
        assert (await js.state(name))["messages"] == 1


async def test_subject_that_is_no_topic_is_skipped_and_logged(server, mqtt3, login):
    root, device, service = unique(), await mqtt3(server), await login(server)
    await device.subscribe(f"{root}/#")
    for token in ("c#", "ok"):
        await service.publish(f"{root}.{token}", b"m")
    assert (await device.next_message()).topic == f"{root}/ok"
    await eventually(lambda: "Dropped a message whose subject is not a valid MQTT topic" in server.log_text())


async def test_imports_reach_qos1_subscriptions_once(mqtt5):
    accounts = """accounts {
        A { jetstream: enabled, users: [{ user: a, password: a }], exports: [{ stream: "news" }, { service: "ask" }] }
        B { jetstream: enabled, users: [{ user: b, password: b }]
            imports: [{ stream: { account: A, subject: "news" } }, { service: { account: A, subject: "ask" } }] }
    }"""
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config() + accounts) as server:
        a, b = [await mqtt5(server, user=name, password=name) for name in "ab"]
        for client, topic in ((a, "ask"), (b, "news"), (b, "back")):
            await client.subscribe(topic, 1)
        await a.publish("news", "exported", 1)
        assert await b.payloads(1) == [b"exported"]
        await b.publish("ask", "question", 1, ResponseTopic="back", CorrelationData=b"7")
        await a.publish((await a.next_message()).properties.ResponseTopic, "answer", 1)
        response = await b.next_message()
        assert (response.topic, response.payload, response.properties.CorrelationData) == ("back", b"answer", b"7")
        await a.expect_nothing()
        await b.expect_nothing()


@pytest.mark.parametrize("subject", [">", "*.*.*.*", "$MQTT.>"])
async def test_deny_list_covers_the_stored_copies(mqtt3, login, subject):
    users = """authorization { users: [
        { user: device }, { user: app, password: app, permissions { subscribe { deny: "secret.*" } } }
    ] }"""
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config() + users + "\nno_auth_user: device") as server:
        device, app = await mqtt3(server), await login(server, user="app", **{"pass": "app"})
        await app.subscribe(subject)
        for scope in ("secret", "public"):
            await device.publish(f"{scope}/a", f"{scope} data", 1, retain=True)
        while (message := await app.expect_message()).subject != "$MQTT.msgs.public.a":
            assert message.payload != b"secret data"


async def test_requeue_repeats_the_pending_messages_in_order(server, login):
    name = unique()
    js = await JetStreamClient(await login(server, headers=True)).open()
    await js.create_stream(name)
    await js.create_consumer(name, "C")
    for payload in (b"1", b"2", b"3"):
        await js.publish(f"{name}.a", payload)
    await js.pull(name, "C", {"batch": 3})
    _, second, third = [await js.next_delivery() for _ in range(3)]
    await js.ack(second)
    await js.ack(third, b"-NAK")
    assert (await js.request(f"$JS.ACK.{name}.C.1.0.0.0.0", b"-REQUEUE")).payload == b"3"
    await js.pull(name, "C", {"batch": 2})
    assert [(await js.next_delivery()).payload for _ in range(2)] == [b"1", b"3"]


@pytest.mark.parametrize("qos", [0, 1])
async def test_space_in_a_topic_is_a_plus_in_its_subject(server, mqtt3, login, qos):
    root, device, service = unique(), await mqtt3(server), await login(server, echo=False)
    await service.subscribe(f"{root}.*")
    await device.publish(f"{root}/living room", "on", qos, retain=True)
    assert (await service.expect_message()).subject == f"{root}.living+room"
    await device.subscribe(f"{root}/living room", qos)
    assert (await device.next_message()).topic == f"{root}/living room"
    await service.publish(f"{root}.living+room", b"off")
    assert await device.payloads(1) == [b"off"]


@pytest.mark.parametrize("qos", [1, 2])
async def test_nats_client_publishes_with_qos_and_gets_a_pub_ack(server, mqtt5, login, qos):
    topic, name, live, service = unique(), unique(), await mqtt5(server), await login(server)
    away = await mqtt5(server, name, SessionExpiryInterval=60)
    await away.subscribe(topic, 2)
    await away.disconnect()
    await live.subscribe(topic, 0)
    await service.subscribe(topic)
    async with jetstream_client(server) as js:
        acks = [
            await js.publish(topic, b"m", f"Nmqtt-Qos: {qos}", f"Nats-Msg-Id: {topic}", "Unit: K") for _ in range(2)
        ]
    assert [(each["stream"], each.get("duplicate", False)) for each in acks] == [
        ("$MQTT_msgs", False),
        ("$MQTT_msgs", True),
    ]
    assert ((await live.next_message()).qos, (await service.expect_message()).reply) == (0, "")
    back = await mqtt5(server, name, clean=False)
    message = await back.next_message()
    assert (message.qos, message.payload, message.properties.UserProperty) == (qos, b"m", [("Unit", "K")])
    await back.expect_nothing()


async def test_publish_with_qos_needs_only_the_permission_for_its_subject(mqtt3):
    user = '{ user: a, password: a, permissions { publish: ["open", "$JS.API.>"] } }'
    users = f"authorization {{ users: [{user}] }}\nno_auth_user: a"
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config() + users) as server:
        device = await mqtt3(server)
        for topic in ("open", "closed"):
            await device.subscribe(topic, 1)
        async with jetstream_client(server) as js:
            assert (await js.publish("open", b"allowed", "Nmqtt-Qos: 1"))["seq"] == 1
            await js.send("closed", b"denied", headers=header_block("Nmqtt-Qos: 1"))
            await js.client.expect_match(rb"-ERR 'Permissions Violation for Publish to \"closed\"'\r\n")
            assert (await js.publish("open", b"again", "Nmqtt-Qos: 1"))["seq"] == 2
        assert await device.payloads(2) == [b"allowed", b"again"]
