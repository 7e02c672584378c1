"""Requests from behind a gateway or an import are served through reconnects, moves and restarts."""

import itertools
import json
import signal

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import RECOVERY_S
from tests.kit.monitoring import get
from tests.topology.layouts import ACCOUNTS

MINUTE_NS = 60 * 10**9
PULL_SUBJECTS = {"app": "$JS.API.CONSUMER.MSG.NEXT.S.C", "guest": "APP.API.CONSUMER.MSG.NEXT.S.C"}


async def start_supercluster(fleet, *names, **config):
    """Start the clusters E and W, by the first letter of each name. Create the stream S in E, with the consumer C."""
    gateways, routes = fleet.addresses(*names), fleet.addresses(*names)
    urls = ", ".join(f'{{name: {name[0].upper()}, url: "nats://{gateways[name]}"}}' for name in ("e1", "w1"))
    for name, address in routes.items():
        own = name[0].upper()
        peers = ", ".join(f'"nats://{each}"' for peer, each in routes.items() if peer[0] == name[0])
        links = f'gateway {{ name: {own}, listen: "{gateways[name]}", gateways: [{urls}] }}\n'
        links += f'cluster {{ name: {own}, listen: "{address}", routes: [{peers}] }}\n'
        fleet.start(name, f"{ACCOUNTS}{fleet.jetstream(name)}{links}server_tags: [{name}]", monitoring=True)
    for name in names:
        async with jetstream_client(fleet[name], "app") as js:
            await js.create_stream_when_ready(f"PROBE_{name}", placement={"tags": [name]})
    async with jetstream_client(fleet["e1"], "app") as js:
        await js.create_stream_when_ready("S", **config)
        await js.create_consumer("S", "C")


async def open_pull(js, user, inbox, batch=1):
    """The inbox is new, so a gateway gives it a prefix that names the client's server."""
    await eventually(lambda: is_consumer_reachable(js, user), within_s=RECOVERY_S)
    body = json.dumps({"batch": batch, "expires": MINUTE_NS})
    await js.client.send(f"SUB {inbox} work\r\nPUB {PULL_SUBJECTS[user]} {inbox} {len(body)}\r\n{body}\r\n".encode())


async def is_consumer_reachable(js, user):
    return b" 400 " in (await js.request(PULL_SUBJECTS[user], b"{")).header


async def wait_for_pulls(js, count, leader):
    async def has_count():
        info = await js.api("CONSUMER.INFO.S.C")
        return (info["num_waiting"], info["cluster"].get("leader")) == (count, leader)

    await eventually(has_count, within_s=RECOVERY_S)


async def get_gateway_peer(fleet, name, cluster):
    """Return the node of `cluster` to which a node's outbound gateway leads."""
    server_id = (await get(fleet[name], "/gatewayz")).json()["outbound_gateways"][cluster]["connection"]["name"]
    ids = {(await get(fleet[each], "/varz")).json()["server_id"]: each for each in fleet.servers}
    return ids[server_id]


async def test_open_pulls_follow_a_move_to_another_cluster(fleet):
    await start_supercluster(fleet, "e1", "e2", "w1", placement={"tags": ["e2"]})
    async with (
        jetstream_client(fleet["e1"], "app") as js,
        jetstream_client(fleet["e1"], "app") as left_behind,
        jetstream_client(fleet["w1"], "app") as at_target,
        jetstream_client(fleet["w1"], "guest") as importing,
    ):
        workers = ((left_behind, "app"), (at_target, "app"), (importing, "guest"))
        for number, (worker, user) in enumerate(workers):
            await open_pull(worker, user, f"work.{number}")
        await wait_for_pulls(js, 3, "e2")
        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], placement={"cluster": "W"})
        await wait_for_pulls(js, 3, "w1")
        for _ in workers:
            await js.publish("S.a", b"job")
        assert [(await worker.client.expect_message()).payload for worker, _ in workers] == [b"job"] * 3


@pytest.mark.parametrize("user", ["app", "guest"])
async def test_open_pull_survives_a_reconnect_to_the_node_that_relays_its_messages(fleet, user):
    await start_supercluster(fleet, "e1", "w1", "w2", placement={"tags": ["e1" if user == "app" else "w1"]})
    leader, relay = ("e1", await get_gateway_peer(fleet, "e1", "W")) if user == "app" else ("w1", "w1")
    (first,) = {"w1", "w2"} - {relay}
    async with jetstream_client(fleet[leader], "app") as js, jetstream_client(fleet[relay], user) as returned:
        async with jetstream_client(fleet[first], user) as worker:
            await open_pull(worker, user, "work")
            await wait_for_pulls(js, 1, leader)
            # This message follows the new interest over the route.
            await returned.client.send(b"SUB work work\r\nPUB work 4\r\nback\r\n")
            assert [(await each.client.expect_message()).payload for each in (worker, returned)] == [b"back"] * 2
        await js.publish("S.a", b"job")
        assert (await returned.client.expect_message()).payload == b"job"


@pytest.mark.parametrize("node", ["e2", "w1"], ids=["route", "gateway"])
async def test_imported_pull_takes_no_message_while_its_client_is_away(fleet, node):
    await start_supercluster(fleet, "e1", "e2", "w1", placement={"tags": ["e1"]})
    async with jetstream_client(fleet["e1"], "app") as js, jetstream_client(fleet[node], "guest") as worker:
        await js.create_consumer("S", "C", ack_wait=MINUTE_NS, max_deliver=1)
        await open_pull(worker, "guest", "work", batch=1000)
        await wait_for_pulls(js, 1, "e1")
        await worker.client.send(b"UNSUB work\r\n")
        await worker.client.ping_pong()
        await js.publish("S.a", b"first")

        async with jetstream_client(fleet["e1"], "app") as other:
            await open_pull(other, "app", "other")
            taken = await other.client.expect_message()
            assert taken.payload == b"first" and taken.reply.startswith("$JS.ACK.S.C.1.")

        await js.publish("S.a", b"second")
        await worker.client.send(b"SUB work work\r\n")
        assert (await worker.client.expect_message()).payload == b"second"


async def test_large_pull_waits_for_a_reader_behind_a_gateway(fleet):
    await start_supercluster(fleet, "e1", "e2", "w1", placement={"tags": ["e1"]})
    count = 120
    async with jetstream_client(fleet["e1"], "app") as js, jetstream_client(fleet["w1"], "app") as reader:
        for _ in range(count):
            await js.publish("S.a", b"x" * 1_000_000)
        await open_pull(reader, "app", "work", batch=count)

        async def is_held_by_reader():
            is_full = any(
                each["pending_bytes"] > 8 << 20 for each in (await get(fleet["w1"], "/connz")).json()["connections"]
            )
            gateway = (await get(fleet["e1"], "/gatewayz")).json()["outbound_gateways"]["W"]["connection"]
            why = await get(fleet["e1"], "/why/stall?account=APP&stream=S&consumer=C")
            return is_full and not gateway["pending_bytes"] and "the client reads slowly" in why.text

        await eventually(is_held_by_reader, within_s=20)
        seqs = [int((await reader.client.expect_message()).reply.split(".")[-4]) for _ in range(count)]
    assert seqs == [*range(1, count + 1)]


async def test_lame_duck_mode_fails_no_request_on_other_nodes_or_behind_its_gateway(fleet):
    await start_supercluster(fleet, "e1", "e2", "e3", "w1", num_replicas=3, allow_direct=True)
    stopping = await get_gateway_peer(fleet, "w1", "E")
    near, server = min({"e1", "e2", "e3"} - {stopping}), fleet[stopping]

    async def send_bursts(js, send, check):
        """Keep 20 requests in flight until the node has exited, and then send 20 more."""
        numbers, remaining = itertools.count(1), 20
        for _ in range(20):
            await send(js, next(numbers))
        for answered in itertools.count(1):
            check(await js.client.expect_message(), answered)
            if remaining := remaining - (not server.is_running()):
                await send(js, next(numbers))
            else:
                break
        for last in range(answered + 1, answered + 20):
            check(await js.client.expect_message(), last)

    async def publish(js, number):
        await js.client.send(b"PUB plain 9\r\n%09d\r\nPUB S.a acks.%d 0\r\n\r\n" % (number, number))

    def check_ack(ack, number):
        assert ack.payload and ack.json()["seq"] == int(ack.subject.removeprefix("acks.")) + 1, ack
        published.append(number)

    async def read(js, _number):
        await js.send("$JS.API.DIRECT.GET.S.S.key")

    def check_value(answer, _number):
        assert answer.payload == b"value", answer.header

    async with (
        jetstream_client(fleet["w1"], "app") as writer,
        jetstream_client(fleet["w1"], "app") as far_reader,
        jetstream_client(fleet[near], "app") as near_reader,
        jetstream_client(fleet[near], "app") as subscriber,
    ):
        await subscriber.client.subscribe("plain", sid="plain")
        await writer.client.subscribe("acks.*", sid="acks")
        await writer.wait_for_stream_interest("S.key")
        await writer.publish("S.key", b"value")

        async def knows_subscriber():
            return '"plain"' in (await get(fleet["w1"], "/gatewayz?accs=1&subs=1")).text

        await eventually(knows_subscriber)
        published = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_bursts, writer, publish, check_ack)
            for reader in (far_reader, near_reader):
                nursery.start_soon(send_bursts, reader, read, check_value)
            server.signal(signal.SIGUSR2)
        assert [int((await subscriber.client.expect_message()).payload) for _ in published] == published
    assert "has timed out" not in fleet["w1"].log_text()
