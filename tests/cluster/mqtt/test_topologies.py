"""MQTT clients on two servers, across routes, gateways and leafnodes."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.leafnode_peer import leaf_port
from tests.kit.mqtt import mqtt_block, unique
from tests.kit.servers import ServerKind, running_server

OURS, REAL = ServerKind.NATSFLEET, ServerKind.NATS_SERVER
LEAFNODES = 'leafnodes { listen: "127.0.0.1:-1" }\n'


def node(name, *, domain=None, mqtt=""):
    """Return a server with MQTT, and with JetStream if `domain` is given."""
    store = "" if domain is None else f'jetstream {{ store_dir: $FOLDER/js, domain: "{domain}" }}\n'
    return f"server_name: {name}\n{store}{mqtt_block(mqtt)}"


async def wait_until_linked(one, other):
    async with connected_client(one) as first, connected_client(other) as second:
        await wait_for_delivery(first, second, unique())
        await wait_for_delivery(second, first, unique())


@asynccontextmanager
async def leaf_and_hub(leaf, hub, *, kinds=(OURS, OURS), remote=""):
    async with running_server(kinds[1], config=hub + LEAFNODES) as upper:
        link = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{leaf_port(upper)}", {remote} }}] }}'
        async with running_server(kinds[0], config=leaf + link) as lower:
            await wait_until_linked(lower, upper)
            yield lower, upper


@asynccontextmanager
async def routes(directory):
    async with jetstream_cluster(directory, more=mqtt_block()) as cluster:
        yield cluster.servers["n1"], cluster.servers["n2"]


@asynccontextmanager
async def gateways(directory):
    async with running_server(OURS, config=node("a", domain="") + gateway_config(name="A")) as a:
        remotes = {"A": await gateway_port(a)}
        async with running_server(OURS, config=node("b") + gateway_config(name="B", remotes=remotes)) as b:
            await wait_until_linked(a, b)
            yield b, a


@asynccontextmanager
async def routers(directory):
    async with running_server(OURS, config=node("n", domain="") + "fleet { routers: 3 }") as server:
        yield server, server


ONE_STORE = {
    "routes": routes,
    "gateways": gateways,
    "routers": routers,
    "hub-domain": lambda _: leaf_and_hub(node("leaf", mqtt="js_domain: hub"), node("hub", domain="hub")),
    "default-domain": lambda _: leaf_and_hub(
        node("leaf") + 'default_js_domain { "$G": hub }\n', node("hub", domain="hub")
    ),
}
TWO_STORES = {
    "two-domains": lambda _: leaf_and_hub(node("leaf", domain="edge"), node("hub", domain="hub")),
    "no-domains": lambda _: leaf_and_hub(node("leaf", domain=""), node("hub", domain="")),
    "nats-server-hub": lambda _: leaf_and_hub(
        node("leaf", domain="edge"), node("hub", domain="hub"), kinds=(OURS, REAL)
    ),
    "nats-server-leaf": lambda _: leaf_and_hub(
        node("leaf", domain="edge"), node("hub", domain="hub"), kinds=(REAL, OURS)
    ),
    "nats-server-store": lambda _: leaf_and_hub(
        node("leaf", mqtt="js_domain: hub"), node("hub", domain="hub"), kinds=(OURS, REAL)
    ),
}


async def exchange(mqtt3, here, there):
    """Messages of every kind from a client `here` to clients `there`."""
    topic, publisher, subscriber = unique(), await mqtt3(here), await mqtt3(there, clean=False)
    await subscriber.subscribe(f"{topic}/#", 2)
    async with connected_client(there) as service, connected_client(here) as local:
        await service.subscribe(f"{topic}.*")
        await wait_until_linked(here, there)
        for qos in (0, 1, 2):
            await publisher.publish(f"{topic}/{qos}", "m", qos, retain=qos == 1)
            message = await subscriber.next_message()
            assert (message.topic, message.qos) == (f"{topic}/{qos}", qos)
            assert (await service.expect_message()).subject == f"{topic}.{qos}"
        await local.publish(topic, b"from nats")
        assert await subscriber.payloads(1) == [b"from nats"]
    await subscriber.expect_nothing()
    late = await mqtt3(there)
    await late.subscribe(f"{topic}/+")
    assert (await late.next_message()).topic == f"{topic}/1"


@pytest.mark.parametrize("layout", [*ONE_STORE, *TWO_STORES])
async def test_clients_hear_each_other(layout, tmp_path, mqtt3):
    async with (ONE_STORE | TWO_STORES)[layout](tmp_path) as (one, other):
        for server in (other, one):
            await mqtt3(server)
        await exchange(mqtt3, one, other)
        await exchange(mqtt3, other, one)


@pytest.mark.parametrize("layout", ONE_STORE)
async def test_session_moves_between_servers(layout, tmp_path, mqtt5):
    async with ONE_STORE[layout](tmp_path) as (one, other):
        publisher = await mqtt5(other)
        client = await mqtt5(one, "device", SessionExpiryInterval=60)
        await client.subscribe("commands", 2)
        for number, server in enumerate((other, one, other, one)):
            old, client = client, await mqtt5(server, "device", clean=False, SessionExpiryInterval=60)
            assert client.session_present and await old.closed() == 0x8E
            await publisher.publish("commands", str(number), 2)
            assert await client.payloads(1) == [b"%d" % number]


@pytest.mark.parametrize("layout", ["routes", "gateways", "two-domains"])
async def test_requests_cross_servers_in_both_directions(layout, tmp_path, mqtt5, login):
    async with (ONE_STORE | TWO_STORES)[layout](tmp_path) as (one, other):
        device, service = await mqtt5(one), await login(other)
        await device.subscribe("device/#", 1)
        await service.subscribe("service.*")
        await wait_until_linked(one, other)
        await device.publish("service/time", "", 1, ResponseTopic="device/back", CorrelationData=b"1")
        await service.publish((await service.expect_message()).reply, b"noon")
        response = await device.next_message()
        assert (response.payload, response.properties.CorrelationData) == (b"noon", b"1")
        await service.publish("device.state", reply="service.back")
        await device.publish((await device.next_message()).properties.ResponseTopic, "on", 1)
        assert (await service.expect_message()).payload == b"on"


async def test_streams_have_three_replicas_in_a_cluster(tmp_path, mqtt3):
    async with routes(tmp_path) as (server, _):
        await mqtt3(server)
        async with jetstream_client(server) as js:
            streams = {
                stream["config"]["name"]: stream["config"]["num_replicas"]
                for stream in (await js.api("STREAM.LIST"))["streams"]
            }
        assert streams == {"$MQTT_msgs": 3, "$MQTT_rmsgs": 3, "$MQTT_sessions": 3}


@pytest.mark.parametrize("rule", ["deny_exports", "hub_deny", "hub_allow"])
async def test_leafnode_permissions_cover_stored_messages(rule, mqtt3):
    permissions = {"hub_deny": 'publish { deny: "private.>" }', "hub_allow": 'publish: ["public.>", "*"]'}.get(rule, "")
    leaf = f"{{ user: leaf, password: leaf, permissions {{ {permissions} }} }}"
    users = f"authorization {{ users: [{{ user: app }}, {leaf}] }}\nno_auth_user: app\n"
    async with AsyncExitStack() as stack:
        hub = await stack.enter_async_context(
            running_server(OURS, config=node("hub", domain="hub") + users + LEAFNODES)
        )
        denied = 'deny_exports: "private.>"' if rule == "deny_exports" else ""
        link = f'leafnodes {{ remotes: [{{ url: "nats://leaf:leaf@127.0.0.1:{leaf_port(hub)}", {denied} }}] }}'
        leaf = await stack.enter_async_context(running_server(OURS, config=node("leaf", domain="edge") + link))
        subscriber, publisher = await mqtt3(hub), await mqtt3(leaf)
        await subscriber.subscribe("+/a", 1)
        await wait_until_linked(leaf, hub)
        for scope in ("private", "public"):
            await publisher.publish(f"{scope}/a", scope, 1, retain=True)
        assert await subscriber.payloads(1) == [b"public"]
        await subscriber.subscribe("+/+")
        assert await subscriber.payloads(1) == [b"public"]
        await subscriber.expect_nothing()
        assert "Violation" not in hub.log_text() + leaf.log_text()
