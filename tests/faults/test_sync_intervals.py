"""Streams with every sync setting, side by side through power cuts and kills, lose only what the manual says."""

import base64
import json
import random
import re
import time
from contextlib import suppress
from typing import NamedTuple

import pytest
import trio

from tests.faults.lengths import cycles
from tests.kit.direct_gets import try_exchange
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.monitoring import get

INTERVAL = {"natsfleet.sync_interval": "100ms"}
LOSS_WINDOW_S = 1.1
STREAMS = {
    "DEFAULT1": {},
    "DEFAULT3": {"num_replicas": 3},
    "ASYNC1": {"persist_mode": "async"},
    "INTERVAL3": {"num_replicas": 3, "metadata": INTERVAL},
    "MEMORY3": {"num_replicas": 3, "metadata": INTERVAL, "storage": "memory"},
}


class Acked(NamedTuple):
    seq: int
    payload: bytes
    sent_s: float
    received_s: float


async def publish(js, stream, acked):
    with suppress(AssertionError, trio.BrokenResourceError):  # the node is killed
        while True:
            payload, sent_s = random.randbytes(16), time.monotonic()
            ack = await try_exchange(js, f"{stream}.a", payload, within_s=2)
            if ack and ack.payload and "error" not in ack.json():
                acked.append(Acked(ack.json()["seq"], payload, sent_s, time.monotonic()))


async def run_publisher(cluster, via, stream, acked):
    async with cluster.client(via) as js:
        await publish(js, stream, acked)


async def wait_healthy(cluster):
    async def is_healthy():
        return all([(await get(server, "/healthz")).status == 200 for server in cluster.servers.values()])

    await eventually(is_healthy, within_s=90, what="healthy nodes")


async def read_from(js, stream, seq):
    """Return the payloads by sequence, from the replica on the client's node if there is one."""

    async def read():
        body = json.dumps({"seq": seq, "batch": 10**6, "next_by_subj": ">"}).encode()
        message, stored = await try_exchange(js, f"$JS.API.DIRECT.GET.{stream}", body, within_s=10), {}
        while message and message.payload:
            stored[int(message.header.split(b"Nats-Sequence: ")[1].split()[0])] = message.payload
            message = await js.client.expect_message()
        return [stored] if message and message.header.split()[1] in (b"204", b"404") else None

    return (await eventually(read, within_s=30, what=f"the messages of {stream}"))[0]


async def find_lost(cluster, stream, acked):
    copies = []
    for name in cluster.names:
        async with cluster.client(name) as js:
            copies.append(await read_from(js, stream, acked[0].seq))
    # A publish that was waiting for a leader may be stored between two reads.
    assert copies[0].items() <= copies[1].items() <= copies[2].items(), f"the replicas of {stream} differ"
    return [each for each in acked if copies[0].get(each.seq) != each.payload]


async def fail_under_load(cluster, victims, rng):
    acked = {stream: [] for stream in STREAMS}
    async with trio.open_nursery() as nursery:
        for stream in STREAMS:
            nursery.start_soon(run_publisher, cluster, rng.choice(cluster.names), stream, acked[stream])
        span_s = rng.choice([0.1, 0.2, 0.3, 1.5])
        await eventually(
            lambda: all(each and each[-1].sent_s > each[0].sent_s + span_s for each in acked.values()), within_s=60
        )
        await cluster.kill(*victims)
        nursery.cancel_scope.cancel()
    return acked


@pytest.mark.parametrize("node_setting", ["", 'sync_interval: "100ms"'], ids=["streams", "nodes"])
async def test_sync_intervals_lose_only_their_last_moments(node_setting, tmp_path):
    rng, losses, kept = random.Random(cycles(0)), dict.fromkeys(STREAMS, 0), {stream: [] for stream in STREAMS}
    async with jetstream_cluster(
        tmp_path, more='http: "127.0.0.1:-1"', jetstream=node_setting, power_may_fail=True
    ) as cluster:
        async with cluster.client("n1") as js:
            for stream, config in STREAMS.items():
                await js.create_stream_when_ready(stream, allow_direct=True, **config)
        for cycle in range(cycles(2)):
            victims, is_power_cut = rng.sample(cluster.names, [3, 1, 2, 1][cycle % 4]), cycle % 3 < 2
            await wait_healthy(cluster)
            acked = await fail_under_load(cluster, victims, rng)
            for name in victims if is_power_cut else ():
                cluster.power[name].cut_power()
            await cluster.start(*victims)
            await wait_healthy(cluster)
            for stream, messages in acked.items():
                lost = await find_lost(cluster, stream, messages)
                kept[stream] += messages[: len(messages) - len(lost)]
                losses[stream] += len(lost)
                is_exposed = is_power_cut if node_setting else not stream.startswith("DEFAULT")
                if lost:
                    assert is_exposed and (len(victims) > 1 or stream.endswith("1")), (cycle, stream, victims, lost)
                    assert lost == messages[-len(lost) :] and lost[-1].sent_s - lost[0].received_s < LOSS_WINDOW_S
        for stream, messages in kept.items():
            assert not messages or await find_lost(cluster, stream, messages) == []
        print(f"{cycles(2)} faults; kept: { {stream: len(each) for stream, each in kept.items()} }; lost: {losses}")


async def test_crash_is_logged_for_an_only_replica_with_an_interval(tmp_path):
    async with jetstream_cluster(tmp_path, more='http: "127.0.0.1:-1"') as cluster:
        async with cluster.client("n1") as js:
            for stream, config in STREAMS.items():
                await js.create_stream_when_ready(stream, **config)
                await js.wait_for_stream_interest(f"{stream}.a")
                await js.publish(f"{stream}.a")
        await cluster.kill(*cluster.names)
        await cluster.start(*cluster.names)
        await wait_healthy(cluster)
        logs = "".join(server.log_text() for server in cluster.servers.values())
        assert re.findall(r"> (\w+)' may have lost its last acknowledged messages", logs) == ["ASYNC1"]


async def test_stream_says_that_it_waits_for_all_nodes_after_a_crash(tmp_path):
    async with jetstream_cluster(tmp_path, more='http: "127.0.0.1:-1"') as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", num_replicas=3, metadata=INTERVAL)
            await js.wait_for_stream_interest("S.a")
            await js.publish("S.a")
        await cluster.wait_caught_up("S", via="n1")
        await cluster.kill(*cluster.names)
        await cluster.start("n1", "n2")

        async def is_explained():
            sentence = (await get(cluster.servers["n1"], "/why/quorum")).json().get("sentence", "")
            return "has crashed with a sync interval" in sentence.partition("> S'")[2]

        await eventually(is_explained, within_s=30)
        await cluster.start("n3")
        await wait_healthy(cluster)


@pytest.mark.parametrize("node_setting", ["", 'sync_interval: "2m"'], ids=["streams", "nodes"])
async def test_clean_stop_of_all_nodes_loses_nothing_and_needs_only_a_quorum_afterwards(node_setting, tmp_path):
    async with jetstream_cluster(tmp_path, jetstream=node_setting, power_may_fail=True) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", num_replicas=3, metadata={"natsfleet.sync_interval": "2m"})
            await js.wait_for_stream_interest("S.a")
            last = [await js.publish("S.a", b"%d" % number) for number in range(20)][-1]["seq"]
        for name in cluster.names:
            await cluster.stop(name)
            cluster.power[name].cut_power()
        await cluster.start("n1", "n2")
        await cluster.wait_for_new_leader("S", via="n1", excluding=())
        async with cluster.client("n1") as js:
            assert base64.b64decode((await js.api("STREAM.MSG.GET.S", seq=last))["message"]["data"]) == b"19"
