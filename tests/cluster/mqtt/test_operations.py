"""MQTT when an operator reloads, drains, fills or cleans up a server."""

import os
import signal

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_block, mqtt_config, mqtt_port, unique
from tests.kit.raw_mqtt import raw_mqtt
from tests.kit.servers import ServerKind, running_server
from tests.kit.tools import Tool

OURS = ServerKind.NATSFLEET
QUOTA_EXCEEDED, SERVER_UNAVAILABLE = 0x97, 0x88


def account(limits, permissions=""):
    users = f"users: [{{ user: a, password: a, {permissions} }}]"
    return f"accounts {{ A {{ jetstream {{ {limits} }}, {users} }} }}\nno_auth_user: a\n"


async def wait_for_log(server, text):
    await eventually(lambda: text in server.log_text(), what=f"{text!r} in the log")


async def wait_for_state(js, stream, **expected):
    async def has_state():
        return expected.items() <= (await js.state(stream)).items()

    await eventually(has_state, within_s=20, what=f"{stream} to have {expected}")


async def test_ended_sessions_leave_no_consumers_or_messages(mqtt5):
    async with running_server(OURS, config=mqtt_config()) as server:
        clients = [await mqtt5(server, SessionExpiryInterval=expiry_s) for expiry_s in (0, 1)]
        replaced = await mqtt5(server, "replaced", SessionExpiryInterval=600)
        for client in (*clients, replaced):
            await client.subscribe("a/#", 2)
            await client.subscribe("$share/g/a", 1)
        async with jetstream_client(server) as js:
            await wait_for_state(js, "$MQTT_msgs", consumer_count=4)
            for client in (*clients, replaced):
                await client.disconnect()
            publisher = await mqtt5(server)
            await publisher.publish("a", "queued", 1, retain=True)
            await publisher.publish("a", "", 1, retain=True)
            await mqtt5(server, "replaced")
            await wait_for_state(js, "$MQTT_msgs", consumer_count=0, messages=0)
            await wait_for_state(js, "$MQTT_rmsgs", messages=0)


async def test_full_account_rejects_messages_and_lets_subscribers_drain_it(mqtt3, mqtt5):
    async with running_server(OURS, config=mqtt_config() + account("max_file: 100KB"), monitoring=True) as server:
        device = await mqtt3(server, "device", clean=False)
        await device.subscribe("a", 1)
        await device.disconnect()
        new, old, stored = await mqtt5(server), await mqtt3(server), 0
        for size in (10_000, 10):
            while (code := await new.publish("a", bytes(size), 1)) == 0:
                stored += 1
            assert code == QUOTA_EXCEEDED
        old.send("a", bytes(10_000), 1)
        await old.closed()
        await wait_for_log(server, "JetStream rejected a message: resource limits exceeded for account")
        assert "natsfleet_mqtt_store_failures_total 3" in (await get(server, "/metrics")).text

        device = await mqtt3(server, "device", clean=False)
        await device.take(stored)

        async def has_room():
            return await new.publish("a", bytes(10_000), 1) == 0

        await eventually(has_room)


async def test_consumer_limit_refuses_only_that_subscription(mqtt5):
    async with running_server(OURS, config=mqtt_config() + account("max_consumers: 1")) as server:
        client = await mqtt5(server, "c", SessionExpiryInterval=60)
        assert [await client.subscribe(topic, 1) for topic in "ab"] == [1, QUOTA_EXCEEDED]
        await wait_for_log(server, 'Cannot subscribe to "b": maximum consumers limit reached')
        client = await mqtt5(server, "c", clean=False)
        for topic in "ba":
            await client.publish(topic, topic, 1)
        assert await client.payloads(1) == [b"a"]


async def test_default_consumer_limit_does_not_apply(mqtt3):
    config = mqtt_config().replace("jetstream {", "jetstream { limits { default_max_consumers: 1 },")
    async with running_server(OURS, config=config) as server:
        client = await mqtt3(server)
        assert [await client.subscribe(topic, 1) for topic in "ab"] == [1, 1]


async def test_account_without_jetstream_is_refused_with_the_cause(mqtt3):
    config = mqtt_config() + "accounts { A { users: [{ user: a }] }, B { jetstream: enabled } }\nno_auth_user: a"
    async with running_server(OURS, config=config) as server:
        assert (await mqtt3.attempt(server, "c")).code == SERVER_UNAVAILABLE
        await wait_for_log(server, 'MQTT client "c" in account "A" - JetStream not enabled for account')


async def test_deleted_consumer_is_created_again(server, mqtt3):
    topic, client = unique(), await mqtt3(server)
    await client.subscribe(topic, 1)
    await client.publish(topic, "before", 1)
    assert await client.payloads(1) == [b"before"]
    async with jetstream_client(server) as js:

        async def find():
            consumers = (await js.api("CONSUMER.LIST.$MQTT_msgs"))["consumers"]
            return [consumer["name"] for consumer in consumers if client.client_id in consumer["config"]["description"]]

        await js.api(f"CONSUMER.DELETE.$MQTT_msgs.{(await find())[0]}")
        await eventually(find)
    await client.publish(topic, "after", 1)
    assert await client.payloads(1) == [b"after"]


@pytest.mark.parametrize("stream", ["$MQTT_msgs", "$MQTT_rmsgs", "$MQTT_sessions"])
async def test_deleted_stream_is_created_again(server, mqtt3, stream):
    client = await mqtt3(server)
    async with jetstream_client(server) as js:
        await js.api(f"STREAM.DELETE.{stream}")
    await client.closed()
    await (await mqtt3(server, client.client_id)).expect_nothing()


async def test_reload_suspends_and_restores_a_subscription(mqtt3):
    def config(denied):
        return mqtt_config() + account("", f'permissions {{ subscribe {{ deny: "{denied}" }} }}')

    async with running_server(OURS, config=config("none")) as server:
        client = await mqtt3(server)
        await client.subscribe("a", 1)
        await client.subscribe("b/+", 1)
        for reloads, denied in enumerate(("a", "b.secret"), 1):
            server.write_config(config(denied))
            server.signal(signal.SIGHUP)
            await eventually(
                lambda reloads=reloads: server.log_text().count("Reloaded server configuration") == reloads
            )
            for qos in (0, 1):
                await client.publish(denied.replace(".", "/"), denied, qos)
            assert await client.payloads(reloads - 1) == [b"a"] * (reloads - 1)
            await client.expect_nothing()
        assert 'Subscription Violation - Subject "a"' in server.log_text()


async def test_lame_duck_mode_closes_the_listener_and_tells_clients(tmp_path, mqtt5):
    config = f'jetstream {{ store_dir: "{tmp_path}" }}\n{mqtt_block()}'
    config += 'lame_duck_duration: "30s", lame_duck_grace_period: "1s"'
    async with running_server(OURS, config=config) as server:
        client = await mqtt5(server, "device", SessionExpiryInterval=600)
        await client.subscribe("a", 1)
        server.signal(signal.SIGUSR2)

        async def is_refused():
            try:
                async with raw_mqtt(mqtt_port(server)):
                    return False
            except OSError:
                return True

        await eventually(is_refused)
        assert await client.closed() == 0x8B
    async with running_server(OURS, config=config) as server:
        assert (await mqtt5(server, "device", clean=False)).session_present


async def test_metrics_count_connections_messages_and_errors(mqtt3):
    async with running_server(OURS, config=mqtt_config(), monitoring=True) as server:
        client, invalid = await mqtt3(server), await mqtt3(server)
        for qos in (0, 1, 1, 2):
            await client.publish("a", "m", qos)
        invalid.send("$MQTT/a")
        await invalid.closed()
        lines = (await get(server, "/metrics")).text.splitlines()
        assert [
            line.removeprefix("natsfleet_mqtt_").removesuffix(".0")
            for line in lines
            if line.startswith("natsfleet_mqtt_")
        ] == [
            "connections 1",
            'received_messages_total{qos="0"} 1',
            'received_messages_total{qos="1"} 2',
            'received_messages_total{qos="2"} 1',
            "store_failures_total 0",
            "protocol_errors_total 1",
        ]
        await wait_for_log(server, "MQTT error: topics below $MQTT are reserved")


async def test_restart_of_the_jetstream_node_keeps_connections(mqtt3):
    async with running_server(OURS, config=mqtt_config('js_api_timeout: "30s"')) as server:
        subscriber, publisher = await mqtt3(server, clean=False), await mqtt3(server, clean=False)
        await subscriber.subscribe("a", 2)
        payloads = [b"%d" % number for number in range(1000)]
        for payload in payloads:
            publisher.send("a", payload, 2)
        await eventually(lambda: subscriber.messages)
        os.kill(server.role_pid("nf-jetstream"), signal.SIGKILL)
        assert await subscriber.payloads(len(payloads)) == payloads
        await subscriber.expect_nothing()


async def test_retained_messages_of_nats_server_survive_a_migration(tmp_path, mqtt3):
    async with running_server(ServerKind.NATS_SERVER, config=mqtt_config()) as old:
        await (await mqtt3(old)).publish("state/a.b", "kept", 1, retain=True)
        await Tool("nats", home=tmp_path, base_args=["-s", f"127.0.0.1:{old.client_port}"]).run(
            "stream", "backup", "$MQTT_rmsgs", "backup"
        )
    async with running_server(OURS, config=mqtt_config()) as server:
        await Tool("nats", home=tmp_path, base_args=["-s", f"127.0.0.1:{server.client_port}"]).run(
            "stream", "restore", "backup"
        )
        client = await mqtt3(server)
        await client.subscribe("state/+", 2)
        message = await client.next_message()
        assert (message.topic, message.payload, message.qos, message.retain) == ("state/a.b", b"kept", 1, True)


async def reload(server, config):
    count = server.log_text().count("Reloaded server configuration")
    server.write_config(config)
    server.signal(signal.SIGHUP)
    await eventually(lambda: server.log_text().count("Reloaded server configuration") > count)


async def test_session_resumes_after_consumer_memory_storage_has_changed(mqtt3):
    async with running_server(OURS, config=mqtt_config()) as server:
        device = await mqtt3(server, "device", clean=False)
        await device.subscribe("a", 1)
        await device.disconnect()
        await (await mqtt3(server)).publish("a", "queued", 1)
        await reload(server, mqtt_config("consumer_memory_storage: true"))
        assert await (await mqtt3(server, "device", clean=False)).payloads(1) == [b"queued"]


async def test_connected_client_gets_a_raised_max_ack_pending(mqtt3):
    async with running_server(OURS, config=mqtt_config("max_ack_pending: 1")) as server:
        device = await mqtt3(server, manual_ack=True)
        await reload(server, mqtt_config("max_ack_pending: 10"))
        await device.subscribe("a", 1)
        await (await mqtt3(server)).publish_all("a", [b"m"] * 5, 1)
        assert await device.payloads(5) == [b"m"] * 5


@pytest.mark.parametrize("routers", [1, 2])
async def test_shutdown_publishes_wills(tmp_path, mqtt3, routers):
    config = f'jetstream {{ store_dir: "{tmp_path}" }}\nfleet {{ routers: {routers} }}\n{mqtt_block()}'
    async with running_server(OURS, config=config) as server:
        for name in "abcd":
            await mqtt3(server, will={"topic": f"status/{name}", "payload": "gone", "qos": 1, "retain": True})
    async with running_server(OURS, config=config) as server, jetstream_client(server) as js:
        assert (await js.state("$MQTT_rmsgs"))["messages"] == 4


async def test_restricted_reads_cover_stored_messages_by_their_topic(mqtt3):
    permissions = 'permissions { subscribe { allow: ["eu.>", "_INBOX.>", "$MQTT.>"], deny: "eu.secret" } }'
    users = f"users: [{{ user: admin, password: admin }}, {{ user: eu, password: eu, {permissions} }}]"
    config = mqtt_config() + f"accounts {{ A {{ jetstream: enabled, {users} }} }}\nfleet {{ restrict_reads: [A] }}"
    async with running_server(OURS, config=config) as server, jetstream_client(server, "eu") as js:
        admin, device = [await mqtt3(server, user=name, password=name) for name in ("admin", "eu")]
        await device.subscribe("eu/#", 1)
        for topic in ("us/a", "eu/secret", "eu/a"):
            await admin.publish(topic, topic, 1, retain=True)
        assert await device.payloads(1) == [b"eu/a"]

        for subject, is_readable in (("eu.a", True), ("eu.secret", False), ("us.a", False)):
            stored = f"$MQTT.rmsgs.{subject}"
            direct = await js.request(f"$JS.API.DIRECT.GET.$MQTT_rmsgs.{stored}")
            assert (b" 403 " not in direct.header) == is_readable
            got = await js.api_unchecked("STREAM.MSG.GET.$MQTT_rmsgs", last_by_subj=stored)
            config = {"filter_subject": stored, "ack_policy": "explicit"}
            created = await js.api_unchecked("CONSUMER.CREATE.$MQTT_rmsgs", stream_name="$MQTT_rmsgs", config=config)
            assert [each.get("error", {}).get("code") for each in (got, created)] == [None if is_readable else 403] * 2
        for source in ("$MQTT.>", "$MQTT.rmsgs.>", "$MQTT.*.us.a"):
            sources = [
                {
                    "name": "$MQTT_rmsgs",
                    "subject_transforms": [{"src": source, "dest": "eu.>" if source[-1] == ">" else "eu.b"}],
                }
            ]
            assert (await js.api_unchecked("STREAM.CREATE.COPY", name="COPY", sources=sources))["error"]["code"] == 403


async def test_removed_account_leaves_no_subscriptions_or_stream_metrics_and_can_return(mqtt3):
    kept = "K { users: [{ user: k, password: k }] }"
    removed = "A { jetstream: enabled, users: [{ user: a, password: a }] }"
    base = mqtt_config()
    with_account = f"{base}accounts {{ {kept}, {removed} }}\n"

    async def reload(config):
        before = server.log_text().count("Reloaded server configuration")
        server.write_config(config)
        server.signal(signal.SIGHUP)
        await eventually(lambda: server.log_text().count("Reloaded server configuration") > before, what="the reload")

    async def has_no_subscriptions():
        listed = (await get(server, "/subsz?subs=1")).json().get("subscriptions_list", [])
        return all(each.get("account") != "A" for each in listed)

    async def has_no_metrics():
        lines = (await get(server, "/metrics")).text.splitlines()
        return not any('account="A"' in line and "stream=" in line for line in lines)

    async with running_server(OURS, config=with_account, monitoring=True) as server:
        device = await mqtt3(server, user="a", password="a")
        await device.publish("a", "kept", 1, retain=True)
        await device.disconnect()
        assert not await has_no_subscriptions()
        assert not await has_no_metrics()
        await reload(f"{base}accounts {{ {kept} }}\n")
        await eventually(has_no_subscriptions, within_s=30, what="the end of the account's subscriptions")
        await eventually(has_no_metrics, within_s=30, what="the end of the account's stream metrics")
        await reload(with_account)
        device = await mqtt3(server, user="a", password="a")
        await device.subscribe("a", 1)
        assert await device.payloads(1) == [b"kept"]
