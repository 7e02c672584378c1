"""Republished messages keep their order while their stream, and one that captures them, change their leaders."""

import itertools
import re

import trio

from tests.cluster.leafnodes.test_hub_cluster import start_cluster
from tests.faults.lengths import cycles
from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.eventually import eventually, pace
from tests.kit.fault_proxy import fault_proxy_to
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.leafnode_peer import leaf_port
from tests.kit.servers import ServerKind, running_server

STREAMS = ("COPY", "S")
WINDOW = 64
PAYLOAD = bytes(16 << 10)


def sequence_of(message):
    return int(re.search(rb"Nats-Sequence: (\d+)", message.header)[1])


async def publish_until(js, stop):
    """Keep `WINDOW` publishes in flight, and return how many were stored."""
    for _ in range(WINDOW):
        await js.send("S.a", PAYLOAD)
    count = in_flight = WINDOW
    while in_flight:
        assert "error" not in (await js.client.expect_message()).json()
        if stop.is_set():
            in_flight -= 1
        else:
            await js.send("S.a", PAYLOAD)
            count += 1
    return count


async def test_planned_events_keep_the_order_of_republished_messages(tmp_path):
    async with (
        jetstream_cluster(tmp_path) as cluster,
        cluster.client("n1") as js,
        cluster.client("n2") as publisher,
        cluster.client("n3") as subscriber,
    ):
        await js.create_stream_when_ready(
            "COPY", num_replicas=3, max_msgs=1, republish={"src": "COPY.>", "dest": "out.>", "headers_only": True}
        )
        await js.create_stream_when_ready("S", num_replicas=3, max_msgs=1, republish={"src": "S.>", "dest": "COPY.>"})
        await subscriber.client.subscribe("out.>", sid="out")
        await publisher.wait_for_stream_interest("S.a")
        stop, received = trio.Event(), []

        async def receive():
            while True:
                received.append(sequence_of(await subscriber.client.expect_message()))

        async def step_down():
            for _ in range(cycles(6)):
                wanted = len(received) + WINDOW
                await eventually(lambda wanted=wanted: len(received) > wanted)
                for stream in STREAMS:
                    await js.send(f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}")
                for _ in STREAMS:
                    await js.client.expect_message()
            stop.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            nursery.start_soon(step_down)
            count = await publish_until(publisher, stop)
            await eventually(lambda: len(received) >= count)
            nursery.cancel_scope.cancel()
        assert [pair for pair in itertools.pairwise([0, *received]) if pair[1] != pair[0] + 1] == []


async def test_step_down_at_a_leafnode_waits_until_the_hub_has_what_was_republished(tmp_path):
    async with (
        running_server(ServerKind.NATSFLEET, config='leafnodes { listen: "127.0.0.1:-1" }') as hub,
        fault_proxy_to(leaf_port(hub)) as proxy,
        connected_client(hub) as subscriber,
    ):
        proxy.record()
        link = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{proxy.port}", compression: off }}] }}'
        async with jetstream_cluster(tmp_path, more=link) as cluster, cluster.client("n3") as js:
            await js.create_stream_when_ready("S", num_replicas=3, republish={"src": "S.>", "dest": "out.>"})
            await cluster.transfer_leadership("S", to="n1", via="n3")
            await cluster.wait_caught_up("S", via="n3")
            await subscriber.subscribe("out.>", sid="out")
            for name, server in cluster.servers.items():
                async with connected_client(server) as sender:
                    await wait_for_delivery(sender, subscriber, f"linked.{name}")

            proxy.crawl(lambda sent: b'"name":"n1"' in sent)
            await js.publish("S.first", PAYLOAD)
            await js.send("$JS.API.STREAM.LEADER.STEPDOWN.S", b'{"placement": {"preferred": "n2"}}')
            await pace(0.1, why="the next message is for the next leader")
            await js.send("S.second", PAYLOAD)
            await pace(0.1, why="the next leader would republish it")
            proxy.crawl(lambda _: False)
            assert [(await subscriber.expect_message()).subject for _ in range(2)] == ["out.first", "out.second"]


async def test_step_down_at_a_hub_keeps_the_order_in_a_cluster_of_leafnodes(tmp_path, fleet):
    """The quick connection to `b` is no short cut to the subscriber at `a`, although `b` gets the messages too."""
    async with (
        jetstream_cluster(tmp_path / "hub", more='leafnodes { listen: "127.0.0.1:-1", no_advertise: true }') as hub,
        hub.client("n3") as js,
        fault_proxy_to(leaf_port(hub.servers["n1"])) as slow,
    ):
        await js.create_stream_when_ready("S", num_replicas=3, republish={"src": "S.>", "dest": "out.>"})
        await hub.transfer_leadership("S", to="n1", via="n3")
        await hub.wait_caught_up("S", via="n3")
        slow.record()
        link = 'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{}", compression: off }}] }}'
        start_cluster(fleet, "site", {"a": link.format(slow.port), "b": link.format(leaf_port(hub.servers["n2"]))})
        async with connected_client(fleet["a"]) as subscriber, connected_client(fleet["b"]) as neighbour:
            await neighbour.subscribe("out.>", sid="out")
            await subscriber.subscribe("out.>", sid="out")
            for name, server in {"b": fleet["b"], **hub.servers}.items():
                async with connected_client(server) as sender:
                    await wait_for_delivery(sender, subscriber, f"linked.{name}")
                    await wait_for_delivery(sender, neighbour, f"near.{name}")

            slow.crawl(lambda _: True)
            await js.publish("S.first", PAYLOAD)
            await js.send("$JS.API.STREAM.LEADER.STEPDOWN.S", b'{"placement": {"preferred": "n2"}}')
            await pace(0.1, why="the next message is for the next leader")
            await js.send("S.second", PAYLOAD)
            await pace(0.1, why="the next leader would republish it")
            slow.crawl(lambda _: False)
            assert [(await subscriber.expect_message()).subject for _ in range(2)] == ["out.first", "out.second"]
