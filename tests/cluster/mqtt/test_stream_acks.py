"""PUBACK and PUBREC for a topic that a stream of the user stores."""

import base64
import os
import signal
from contextlib import asynccontextmanager

import pytest
import trio

from tests.cluster.mqtt.test_topologies import ONE_STORE, leaf_and_hub, node, wait_until_linked
from tests.kit.clusters import connected_client
from tests.kit.eventually import pace
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import header_block, jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.jetstream_superclusters import ACCOUNTS, Supercluster
from tests.kit.mqtt import mqtt_block, mqtt_config, unique
from tests.kit.raw_mqtt import DUP, PUBACK, PUBREC, ack, raw_mqtt
from tests.kit.servers import ServerKind, running_server

QUOTA_EXCEEDED = 0x97
PATIENT = 'js_api_timeout: "60s"'


async def read_stream(js, name):
    count = (await js.state(name))["last_seq"]
    messages = [(await js.api(f"STREAM.MSG.GET.{name}", seq=seq))["message"] for seq in range(1, count + 1)]
    return [base64.b64decode(message["data"]) for message in messages]


async def publish_once(connection, topic, payload, qos):
    """Return the reason code of the PUBACK or PUBREC. The payload is one byte, which also is the packet identifier."""
    await connection.send(connection.publish_packet(topic, payload, qos=qos, id=payload[0]))
    first, body = await connection.next_packet()
    assert (first, body[1]) == (PUBACK if qos == 1 else PUBREC, payload[0])
    return body[2] if len(body) > 2 else 0


async def check_full_stream(broker, js, name, qos=1):
    """The stream has room for two messages. A subscriber gets exactly those, and without a reply subject."""
    async with raw_mqtt(broker, version=5) as device, connected_client(broker) as service:
        await service.subscribe(f"{name}.*")
        await service.ping_pong()
        await device.connect(unique())
        codes = [await publish_once(device, f"{name}/a", payload, qos) for payload in (b"1", b"2", b"3")]
        assert codes == [0, 0, QUOTA_EXCEEDED]
        await device.send(device.publish_packet(f"{name}/a", b"end"))
        received = [await service.expect_message() for _ in range(3)]
        assert [message.payload for message in received] == [b"1", b"2", b"end"]
        assert not any(message.reply for message in received)
    assert await read_stream(js, name) == [b"1", b"2"]


@pytest.mark.parametrize("qos", [1, 2])
async def test_refusal_of_the_stream_is_the_reason_code(server, qos):
    name = unique()
    async with jetstream_client(server) as js:
        await js.create_stream(name, max_msgs=2, discard="new")
        await check_full_stream(server, js, name, qos)


async def test_refused_message_is_not_retained_or_queued(server, mqtt5):
    name, device = unique(), await mqtt5(server)
    async with jetstream_client(server) as js:
        await js.create_stream(name, max_msg_size=200)
    await device.subscribe(f"{name}/a", 1)
    assert await device.publish(f"{name}/a", "m" * 200, 1, retain=True) == QUOTA_EXCEEDED
    await device.subscribe(f"{name}/#", 1)
    await device.expect_nothing()


async def test_batch_properties_do_not_keep_an_acknowledged_message_from_being_stored(server, mqtt5):
    name, device = unique(), await mqtt5(server)
    batch = [("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1")]
    async with jetstream_client(server) as js:
        await js.create_stream(name, allow_atomic=True)
        await device.subscribe(f"{name}/a", 0)
        assert await device.publish(f"{name}/a", "m", 1, UserProperty=batch) == 0
        assert await read_stream(js, name) == [b"m"]
    assert (await device.next_message()).properties.UserProperty == batch


async def test_mqtt3_client_is_disconnected_without_a_puback(server):
    name = unique()
    async with jetstream_client(server) as js, raw_mqtt(server) as device:
        await js.create_stream(name, max_msgs=1, discard="new")
        await device.connect(unique())
        await device.send(*(device.publish_packet(f"{name}/a", b"m", qos=1, id=number) for number in (1, 2)))
        await device.expect(ack(PUBACK, 1))
        await device.expect_closed()


async def test_qos2_message_that_is_sent_again_is_stored_once(server):
    """The stream stores the second message, but the refusal of the first ends the connection before its PUBREC."""
    name, client_id = unique(), unique()
    async with jetstream_client(server) as js:
        await js.create_stream(name, max_msg_size=200)
        async with raw_mqtt(server) as device:
            await device.connect(client_id, clean=False)
            large = device.publish_packet(f"{name}/a", b"m" * 200, qos=2, id=1)
            await device.send(large, device.publish_packet(f"{name}/a", b"small", qos=2, id=2))
            await device.expect_closed()
        assert await read_stream(js, name) == [b"small"]
        async with raw_mqtt(server) as device:
            assert await device.connect(client_id, clean=False)
            await device.send(device.publish_packet(f"{name}/a", b"small", qos=2, id=2, flags=DUP))
            await device.expect(ack(PUBREC, 2))
        assert await read_stream(js, name) == [b"small"]


@pytest.mark.parametrize("no_ack", [False, True])
async def test_stream_has_each_message_once_and_in_order(server, no_ack):
    name, payloads = unique(), [b"%d" % number for number in range(30)]
    async with jetstream_client(server) as js, raw_mqtt(server) as device:
        await js.create_stream(name, no_ack=no_ack)
        await device.connect(unique())
        packets = [
            device.publish_packet(f"{name}/a", payload, qos=(number + 1) % 3, id=number + 1)
            for number, payload in enumerate(payloads)
        ]
        await device.send(*packets)
        for _ in range(20):
            assert (await device.next_packet())[0] in (PUBACK, PUBREC)
        await js.wait_for_messages(name, len(payloads))
        assert await read_stream(js, name) == payloads


async def send_run(device, topic, payloads):
    """Publish with QoS 1 in one write, and wait for each PUBACK."""
    numbered = list(enumerate(payloads, 1))
    await device.send(*(device.publish_packet(topic, payload, qos=1, id=number) for number, payload in numbered))
    for number, _ in numbered:
        await device.expect(ack(PUBACK, number))


async def test_run_that_no_subscriber_wants_is_not_stored_for_subscribers(server, mqtt5):
    name, payloads = unique(), [b"%d" % number for number in range(20)]
    async with jetstream_client(server) as js, raw_mqtt(server) as device:
        await js.create_stream(name)
        await device.connect(unique())
        await send_run(device, f"{name}/a", [b"first"])
        before = (await js.state("$MQTT_msgs"))["last_seq"]
        await send_run(device, f"{name}/a", payloads)
        await send_run(device, f"{name}/a", [b"single"])
        assert (await js.state("$MQTT_msgs"))["last_seq"] == before

        subscriber = await mqtt5(server)
        await subscriber.subscribe(f"{name}/a", 1)
        await send_run(device, f"{name}/a", payloads)
        assert await subscriber.payloads(len(payloads)) == payloads
        await subscriber.expect_nothing()
        assert await read_stream(js, name) == [b"first", *payloads, b"single", *payloads]


async def test_subscribers_are_looked_for_while_the_stream_stores_and_get_nothing_that_it_refuses(server, mqtt5):
    name, device, subscriber = unique(), await mqtt5(server), await mqtt5(server)
    async with jetstream_client(server) as js, connected_client(server) as watcher:
        await js.create_stream(name, max_msg_size=200)
        assert await device.publish(f"{name}/a", "unwanted", 1) == 0
        await subscriber.subscribe(f"{name}/a", 1)
        await watcher.subscribe(f"$MQTT.msgs.{name}.a")
        assert await device.publish(f"{name}/a", "m" * 200, 1) == QUOTA_EXCEEDED
        # A probe that had waited for the stream's refusal would not have been sent.
        assert (await watcher.expect_message()).payload == b""
        assert await device.publish(f"{name}/a", "small", 1) == 0
        assert await subscriber.payloads(1) == [b"small"]
        await subscriber.expect_nothing()


async def test_run_that_only_a_subscriber_behind_a_leafnode_wants_reaches_it_whole(mqtt5):
    payloads = [b"%d" % number for number in range(20)]
    async with (
        leaf_and_hub(node("leaf", domain="edge"), node("hub", domain="hub")) as (leaf, hub),
        raw_mqtt(leaf) as device,
    ):
        subscriber = await mqtt5(hub)
        await subscriber.subscribe("run", 1)
        await device.connect("device")
        await wait_until_linked(leaf, hub)
        await send_run(device, "other", [b"first"])
        await send_run(device, "run", payloads)
        assert await subscriber.payloads(len(payloads)) == payloads


async def test_will_reaches_subscribers_although_its_stream_is_full(server, mqtt5):
    name, watcher = unique(), await mqtt5(server)
    async with jetstream_client(server) as js:
        await js.create_stream(name, max_msgs=1, discard="new")
        await js.publish(f"{name}.a")
    await watcher.subscribe(f"{name}/a", 1)
    device = await mqtt5(server, will={"topic": f"{name}/a", "payload": "gone", "qos": 1})
    device.cut()
    assert await watcher.payloads(1) == [b"gone"]


IMPORTS = """accounts {
    DEVICES {
        jetstream: enabled, users: [{ user: device, password: device }]
        mappings { "old.*": "sales.{{wildcard(1)}}" }
        imports: [{ service: { account: BOOKS, subject: "in.*" }, to: "sales.*" }]
        exports: [{ stream: "sales.*" }]
    }
    BOOKS {
        jetstream: enabled, users: [{ user: books, password: books }]
        mappings { "in.*": "booked.{{wildcard(1)}}" }
        exports: [{ service: "in.*" }]
    }
    WATCHER {
        jetstream: enabled, users: [{ user: watcher, password: watcher }]
        imports: [{ stream: { account: DEVICES, subject: "sales.*" } }]
    }
}"""


async def test_mappings_and_service_imports_lead_to_streams_and_a_stream_import_only_listens(mqtt5):
    async with (
        running_server(ServerKind.NATSFLEET, config=mqtt_config() + IMPORTS) as server,
        jetstream_client(server, "device") as own,
        jetstream_client(server, "books") as books,
        jetstream_client(server, "watcher") as watcher,
    ):
        await own.create_stream("SALES", subjects=["sales.*"])
        await books.create_stream("BOOKED", subjects=["booked.*"], max_msgs=3, discard="new")
        await watcher.create_stream("SEEN", subjects=["sales.*"], max_msgs=2, discard="new")
        device = await mqtt5(server, user="device", password="device")
        assert [await device.publish("old/a", payload, 1) for payload in "1234"] == [0, 0, 0, QUOTA_EXCEEDED]
        assert await read_stream(own, "SALES") == [b"1", b"2", b"3", b"4"]
        assert await read_stream(books, "BOOKED") == [b"1", b"2", b"3"]
        assert await read_stream(watcher, "SEEN") == [b"1", b"2"]


async def test_every_router_of_a_node_waits_for_the_stream():
    async with (
        running_server(ServerKind.NATSFLEET, config=mqtt_config() + "fleet { routers: 3 }") as server,
        jetstream_client(server) as js,
    ):
        # The kernel chooses the router of each connection.
        for _ in range(8):
            name = unique()
            await js.create_stream(name, max_msgs=2, discard="new")
            await check_full_stream(server, js, name)


async def test_publish_during_a_restart_of_jetstream_gets_the_refusal():
    async with (
        running_server(ServerKind.NATSFLEET, config=mqtt_config(PATIENT)) as server,
        jetstream_client(server) as js,
        raw_mqtt(server, version=5) as device,
    ):
        await js.create_stream("S", max_msgs=1, discard="new")
        await device.connect("device")
        assert await publish_once(device, "S/a", b"1", 1) == 0
        os.kill(server.role_pid("nf-jetstream"), signal.SIGKILL)
        await device.send(device.publish_packet("S/a", b"2", qos=1, id=2))
        first, body = await device.next_packet(within_s=60)
        assert (first, body[2:3]) == (PUBACK, bytes([QUOTA_EXCEEDED]))


async def test_every_node_waits_for_the_stream_also_while_its_host_is_down(tmp_path, mqtt5):
    async with jetstream_cluster(tmp_path, more=mqtt_block(PATIENT)) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("MOVING", num_replicas=3)
        for replicas in (1, 3):
            for broker in cluster.servers.values():
                name = unique()
                await js.create_stream(name, num_replicas=replicas, max_msgs=2, discard="new")
                await check_full_stream(broker, js, name)

        device, payloads = await mqtt5(cluster.servers["n1"]), [b"%d" % number for number in range(200)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(device.publish_all, "MOVING/a", payloads, 2)
            for leader in ("n2", "n3"):
                await cluster.transfer_leadership("MOVING", to=leader, via="n1")
        assert await read_stream(js, "MOVING") == payloads

        host = "n1"
        while host == "n1":
            name = unique()
            host = (await js.create_stream(name, num_replicas=1))["cluster"]["leader"]
        async with raw_mqtt(cluster.servers["n1"]) as waiting:
            await waiting.connect("waiting")
            await cluster.kill(host)
            await cluster.wait_for_new_leader("$MQTT_msgs", via="n1", excluding=[host])
            await waiting.send(waiting.publish_packet(f"{name}/a", b"m", qos=1))
            assert await device.publish("unstored", "m", 1) == 0
            await waiting.ping()
            await cluster.start(host)
            assert await waiting.next_packet(within_s=60) == (PUBACK, b"\0\1")
        assert await read_stream(js, name) == [b"m"]


async def test_publisher_waits_for_a_stream_in_another_cluster(fleet):
    sites = Supercluster(fleet, A=1, B=2)
    sites.start("A", "B", more=mqtt_block("no_auth_user: app"))
    await sites.wait_for_group("A", "B")
    broker = await sites.server("a1")
    async with jetstream_client(broker, "app") as js:
        for replicas in (1, 2):
            name = unique()
            config = {"num_replicas": replicas, "placement": {"cluster": "B"}, "max_msgs": 2, "discard": "new"}
            await sites.create("a1", name, subjects=[f"{name}.>"], **config)
            async with raw_mqtt(broker, version=5) as device:
                await device.connect(unique())
                codes = [await publish_once(device, f"{name}/a", payload, 1) for payload in (b"1", b"2", b"3")]
            assert codes == [0, 0, QUOTA_EXCEEDED]
            assert await read_stream(js, name) == [b"1", b"2"]
            assert (await js.publish(f"{name}.a", b"4", "Nmqtt-Qos: 1"))["stream"] == name


@asynccontextmanager
async def behind_gateway(near, far):
    """Run two servers with these configurations as two clusters."""
    async with running_server(ServerKind.NATSFLEET, config=far + gateway_config(name="A")) as a:
        link = gateway_config(name="B", remotes={"A": await gateway_port(a)})
        async with running_server(ServerKind.NATSFLEET, config=near + link) as b:
            await wait_until_linked(a, b)
            yield b, a


async def test_cluster_without_jetstream_waits_for_the_streams_of_a_single_server():
    async with behind_gateway(node("b"), node("a", domain="")) as (near, far), jetstream_client(far) as js:
        for qos in (1, 2):
            name = unique()
            await js.create_stream(name, max_msgs=2, discard="new")
            await wait_until_linked(near, far)
            await check_full_stream(near, js, name, qos)


async def test_cluster_without_jetstream_waits_for_the_streams_of_a_supercluster(fleet, mqtt5):
    sites, login = Supercluster(fleet, A=1, B=2), mqtt_block(PATIENT) + "\nno_auth_user: app\n"
    sites.start("A", "B", more=login)
    remotes = {"A": sites.gateway_ports["a1"], "B": sites.gateway_ports["b1"]}
    fleet.start("c1", ACCOUNTS + login + gateway_config(name="C", remotes=remotes))
    await sites.wait_for_group("A", "B")
    broker = await sites.server("c1")
    device = await mqtt5(broker)
    async with jetstream_client(broker, "app") as js:
        for cluster, replicas in (("A", 1), ("B", 1), ("B", 2)):
            name = unique()
            config = {"num_replicas": replicas, "placement": {"cluster": cluster}, "max_msgs": 20, "discard": "new"}
            await sites.create("a1", name, subjects=[f"{name}.>"], **config)
            await js.wait_for_stream_interest(f"{name}.a")
            payloads = [b"%d" % number for number in range(20)]
            async with trio.open_nursery() as nursery:
                if replicas > 1:
                    nursery.start_soon(sites.api, "b1", f"STREAM.LEADER.STEPDOWN.{name}")
                codes = [await device.publish(f"{name}/a", payload, 2) for payload in payloads]
            assert await read_stream(js, name) == payloads, config
            assert not any(codes)
            assert await device.publish(f"{name}/a", "refused", 1) == QUOTA_EXCEEDED


async def test_cluster_with_jetstream_does_not_depend_on_a_separate_one_behind_a_gateway(mqtt5):
    async with behind_gateway(node("b", domain="b"), node("a", domain="a")) as (near, far), jetstream_client(far) as js:
        await js.create_stream("S", max_msgs=1, discard="new")
        await wait_until_linked(near, far)
        device = await mqtt5(near)
        assert [await device.publish("S/a", payload, 1) for payload in "12"] == [0, 0]
        await js.wait_for_messages("S", 1)


HUB = node("hub", domain="hub")
LEAFNODE = node("leaf", mqtt="js_domain: hub")


@pytest.mark.parametrize(("qos", "routers"), [(1, 1), (2, 3)])
async def test_leafnode_whose_sessions_are_at_the_hub_waits_for_its_streams(qos, routers):
    async with (
        leaf_and_hub(LEAFNODE + f"fleet {{ routers: {routers} }}\n", HUB) as (leaf, hub),
        jetstream_client(hub) as js,
    ):
        for _ in range(2 * routers):
            name = unique()
            await js.create_stream(name, max_msgs=2, discard="new")
            async with connected_client(hub) as service:
                await service.subscribe(f"{name}.*")
                await check_full_stream(leaf, js, name, qos)
                received = [await service.expect_message() for _ in range(3)]
            assert [(each.payload, each.reply) for each in received] == [(b"1", ""), (b"2", ""), (b"end", "")]


async def test_leafnode_waits_for_no_stream_that_its_message_does_not_reach(mqtt5):
    rules = """
        mappings { "MAPPED.a": "TARGET.a" }
        no_auth_user: leaf
        authorization { users: [
            { user: app, password: app }
            { user: leaf, password: leaf, permissions { publish: ["$MQTT.>", "$JS.>", "*", "MAPPED.>", "PLAIN.>"] } }
        ] }
    """
    async with leaf_and_hub(LEAFNODE, HUB + rules) as (leaf, hub), jetstream_client(hub, "app") as js:
        for name in ("DENIED", "MAPPED", "TARGET", "PLAIN"):
            await js.create_stream(name)
        device = await mqtt5(leaf)
        for name in ("DENIED", "MAPPED", "PLAIN"):
            assert await device.publish(f"{name}/a", "m", 1) == 0
        await device.publish("PLAIN/a", "end", 0)
        await js.wait_for_messages("PLAIN", 2)
        assert [await read_stream(js, name) for name in ("DENIED", "MAPPED", "TARGET")] == [[], [], [b"m"]]
        assert await read_stream(js, "PLAIN") == [b"m", b"end"]


async def test_leafnode_waits_for_the_streams_behind_the_mappings_and_imports_of_its_hub(mqtt5):
    async with (
        leaf_and_hub(LEAFNODE, HUB + IMPORTS + "\nno_auth_user: device\n") as (leaf, hub),
        jetstream_client(hub, "device") as own,
        jetstream_client(hub, "books") as books,
        connected_client(hub) as service,
    ):
        await own.create_stream("SALES", subjects=["sales.*"], max_msg_size=200)
        await books.create_stream("BOOKED", subjects=["booked.*"], max_msgs=3, discard="new")
        await service.subscribe("sales.*")
        await wait_until_linked(leaf, hub)
        device, large = await mqtt5(leaf), b"m" * 200
        # Each of the two streams refuses a message that the other one stores.
        sent = [("old/a", b"1"), ("sales/a", large), ("sales/a", b"3"), ("old/a", b"4")]
        codes = [await device.publish(topic, payload, 1) for topic, payload in sent]
        assert codes == [0, QUOTA_EXCEEDED, 0, QUOTA_EXCEEDED]
        assert await read_stream(own, "SALES") == [b"1", b"3", b"4"]
        assert await read_stream(books, "BOOKED") == [b"1", large, b"3"]
        await device.publish("old/a", "end", 0)
        assert [(await service.expect_message()).payload for _ in range(3)] == [b"1", b"3", b"end"]


async def test_leafnode_with_sessions_of_its_own_does_not_depend_on_the_streams_of_its_hub(mqtt5):
    async with leaf_and_hub(node("leaf", domain="edge"), HUB) as (leaf, hub), jetstream_client(hub) as js:
        await js.create_stream("S", max_msgs=1, discard="new")
        await wait_until_linked(leaf, hub)
        device = await mqtt5(leaf)
        assert [await device.publish("S/a", payload, 1) for payload in "12"] == [0, 0]
        await js.wait_for_messages("S", 1)


async def test_puback_waits_for_a_staged_stream(server):
    name = unique()
    async with jetstream_client(server) as js, raw_mqtt(server) as device:
        await device.connect(unique())
        await js.create_stream(name, metadata={"natsfleet.migrating": "backup"})
        await device.send(device.publish_packet(f"{name}/a", b"m", qos=1, id=1))
        await pace(0.2, why="a PUBACK would arrive")
        await device.ping()
        await js.api(f"STREAM.UPDATE.{name}", name=name, subjects=[f"{name}.>"])
        await device.expect(ack(PUBACK, 1))
        assert await read_stream(js, name) == [b"m"]


async def check_nats_publisher(js, admin, subscriber):
    """The stream has room for two messages, and none stores the last topic."""
    name = unique()
    await admin.create_stream_when_ready(name, subjects=[f"{name}.a"], max_msgs=2, discard="new")
    await js.wait_for_stream_interest(f"{name}.a")
    await subscriber.subscribe(f"{name}/+", 1)
    sent = [("a", b"1"), ("a", b"2"), ("a", b"3"), ("b", b"4")]
    headers = header_block("Nmqtt-Qos: 1")
    replies = [await js.send(f"{name}.{last}", payload, headers=headers) for last, payload in sent]
    responses = [await js.client.expect_message() for _ in replies]
    acks = {response.subject: response.json() for response in responses}
    assert [acks[reply]["stream"] for reply in replies] == ["$MQTT_msgs", "$MQTT_msgs", name, "$MQTT_msgs"]
    assert acks[replies[2]]["error"]["description"] == "maximum messages exceeded"
    assert await subscriber.payloads(3) == [b"1", b"2", b"4"]
    assert await read_stream(admin, name) == [b"1", b"2"]


async def test_nats_publisher_with_qos_gets_the_refusal_of_the_stream(server, mqtt5):
    async with jetstream_client(server) as js:
        await check_nats_publisher(js, js, await mqtt5(server))


@pytest.mark.parametrize("topology", ["routers", "hub-domain", "gateways"])
async def test_nats_publisher_with_qos_gets_the_refusal_of_a_remote_stream(topology, tmp_path, mqtt5):
    async with (
        ONE_STORE[topology](tmp_path) as (near, far),
        jetstream_client(near) as js,
        jetstream_client(far) as admin,
    ):
        subscriber = await mqtt5(far)
        await wait_until_linked(near, far)
        await check_nats_publisher(js, admin, subscriber)


async def test_nats_publisher_with_qos_can_send_more_than_may_wait(server, mqtt5):
    name, count = unique(), 3000
    await mqtt5(server)
    async with jetstream_client(server) as js:
        await js.create_stream(name)
        await js.client.subscribe(f"acks.{name}", sid="acks")
        headers = header_block("Nmqtt-Qos: 1")
        line = f"HPUB {name}.a acks.{name} {len(headers)} {len(headers)}\r\n".encode()
        await js.client.send((line + headers + b"\r\n") * count)
        assert {(await js.client.expect_message()).json()["stream"] for _ in range(count)} == {"$MQTT_msgs"}
        assert (await js.state(name))["messages"] == count
