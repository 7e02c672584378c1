"""MQTT 3.1.1: persistent sessions, take-over and the options that affect delivery."""

import signal

import pytest

from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_block, mqtt_config, unique
from tests.kit.raw_mqtt import DUP, PUBACK, PUBCOMP, PUBREC, PUBREL, ack, raw_mqtt
from tests.kit.servers import ServerKind, running_server


async def wait_until_gone(server, client_id):
    """nats-server delays a client ID that reconnects while its old connection is open."""

    async def is_gone():
        return not (await get(server, f"/connz?mqtt_client={client_id}")).json()["connections"]

    await eventually(is_gone, what=f"the connection of {client_id} to close")


@pytest.mark.parametrize("qos", [1, 2])
async def test_persistent_session_gets_what_it_missed(server, mqtt3, qos):
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    first = await mqtt3(server, name, clean=False)
    assert not first.session_present
    await first.subscribe(topic, qos)
    await first.disconnect()
    await wait_until_gone(server, name)
    await publisher.publish(topic, "not queued")
    payloads = [b"%d" % number for number in range(100)]
    await publisher.publish_all(topic, payloads, qos)

    second = await mqtt3(server, name, clean=False)
    assert second.session_present
    assert await second.payloads(len(payloads)) == payloads
    await publisher.publish(topic, "live")
    assert await second.payloads(1) == [b"live"]


async def test_stored_session_resumes_after_many_new_ones(server, mqtt3):
    name = unique()
    await (await mqtt3(server, name, clean=False)).disconnect()
    await wait_until_gone(server, name)
    assert not any([(await mqtt3(server, unique(), clean=False)).session_present for _ in range(12)])
    assert (await mqtt3(server, name, clean=False)).session_present


async def test_clean_session_discards_the_stored_one(server, mqtt3):
    topic, name = unique(), unique()
    for clean in (False, True, False):
        client = await mqtt3(server, name, clean=clean)
        assert not client.session_present
        await client.publish(topic, "m", 1)
        await client.expect_nothing()
        await client.subscribe(topic, 1)
        await client.disconnect()
        await wait_until_gone(server, name)


async def test_second_connection_takes_the_session_over(server, mqtt3):
    topic, name, watcher = unique(), unique(), await mqtt3(server)
    await watcher.subscribe(f"{topic}/will")
    first = await mqtt3(server, name, clean=False, will={"topic": f"{topic}/will", "payload": "gone"})
    await first.subscribe(topic, 1)
    second = await mqtt3(server, name, clean=False)
    await first.closed()
    if server.kind is ServerKind.NATSFLEET:  # nats-server discards the will, against MQTT-3.1.2-8
        assert await watcher.payloads(1) == [b"gone"]
    await watcher.publish(topic, "m", 1)
    assert second.session_present and await second.payloads(1) == [b"m"]
    await watcher.expect_nothing()


async def test_empty_client_id_needs_a_clean_session(server, mqtt3):
    one, other = await mqtt3(server, ""), await mqtt3(server, "")
    await one.expect_nothing()
    await other.expect_nothing()
    async with raw_mqtt(server) as client:
        await client.send(client.connect_packet("", clean=False))
        await client.expect_closed(2)


async def test_unacknowledged_messages_are_sent_again_with_their_identifiers(shared_server, mqtt3):
    server = shared_server(mqtt_config('ack_wait: "500ms"'), monitoring=True)
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        await client.subscribe(topic, 1)
        await publisher.publish(topic, "m", 1)
        first = await client.next_publish()
        again = first._replace(first=first.first | DUP)
        assert await client.next_publish() == again
    await wait_until_gone(server, name)
    async with raw_mqtt(server) as client:
        assert await client.connect(name, clean=False)
        assert await client.next_publish() == again
        await client.send(ack(PUBACK, first.id))


async def test_qos2_exchanges_continue_on_the_next_connection(shared_server, mqtt3):
    server = shared_server(mqtt_config('ack_wait: "500ms"'), monitoring=True)
    topic, name, peer = unique(), unique(), await mqtt3(server)
    await peer.subscribe(f"{topic}/up", 2)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        await client.subscribe(f"{topic}/down", 2)
        await client.send(client.publish_packet(f"{topic}/up", b"once", qos=2, id=9))
        await client.expect(ack(PUBREC, 9))
        await peer.publish(f"{topic}/down", "m", 2)
        received = await client.next_publish()
        await client.send(ack(PUBREC, received.id))
        await client.expect(ack(PUBREL, received.id))
    await wait_until_gone(server, name)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        await client.expect(ack(PUBREL, received.id))
        await client.send(
            ack(PUBCOMP, received.id), client.publish_packet(f"{topic}/up", b"once", qos=2, id=9, flags=DUP)
        )
        await client.expect(ack(PUBREC, 9))
        await client.send(ack(PUBREL, 9))
        await client.expect(ack(PUBCOMP, 9))
    assert await peer.payloads(1) == [b"once"]
    await peer.expect_nothing()


async def test_max_ack_pending_limits_messages_in_flight(shared_server, mqtt3):
    server = shared_server(mqtt_config("max_ack_pending: 2"))
    topic, publisher = unique(), await mqtt3(server)
    async with raw_mqtt(server) as client:
        await client.connect(unique())
        await client.subscribe(topic, 1)
        await publisher.publish_all(topic, [b"1", b"2", b"3"], 1)
        first, _ = await client.next_publish(), await client.next_publish()
        await client.ping()
        await client.send(ack(PUBACK, first.id))
        assert (await client.next_publish()).payload == b"3"


async def test_qos2_can_be_disabled(shared_server, mqtt3):
    server = shared_server(mqtt_config("reject_qos2_publish: true, downgrade_qos2_subscribe: true"))
    client = await mqtt3(server)
    assert await client.subscribe(unique(), 2) == 1
    client.send(unique(), "m", 2)
    await client.closed()
    assert (await mqtt3.attempt(server, will={"topic": "w", "qos": 2})).code != 0


async def test_sessions_and_retained_messages_survive_a_restart(server_kind, tmp_path, mqtt3):
    config = f'jetstream {{ store_dir: "{tmp_path}" }}\nserver_name: n1\n{mqtt_block()}'
    async with running_server(server_kind, config=config, monitoring=True) as server:
        device = await mqtt3(server, "device", clean=False)
        await device.subscribe("commands/#", 1)
        await device.disconnect()
        await wait_until_gone(server, "device")
        publisher = await mqtt3(server)
        await publisher.publish("commands/open", "now", 1)
        await publisher.publish("state", "closed", 1, retain=True)
    async with running_server(server_kind, config=config) as server:
        device = await mqtt3(server, "device", clean=False)
        assert device.session_present and await device.payloads(1) == [b"now"]
        await device.subscribe("state")
        assert await device.payloads(1) == [b"closed"]


async def test_reload_applies_delivery_options_and_refuses_others(server_kind, mqtt3):
    async with running_server(server_kind, config=mqtt_config(), monitoring=True) as server:
        client = await mqtt3(server)
        server.write_config(mqtt_config('ack_wait: "3s", max_ack_pending: 7'))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        assert "Reloaded: MQTT ack_wait = 3s" in server.log_text()
        assert "Reloaded: MQTT max_ack_pending = 7" in server.log_text()
        server.write_config(mqtt_config("js_domain: other"))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "config reload not supported for MQTT" in server.log_text())
        await client.expect_nothing()
