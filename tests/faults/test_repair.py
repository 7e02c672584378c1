"""A damaged message is repaired from another replica, and is reported as lost only if none has it.

`REPAIR_STREAM_MIB` sets the size of the stream whose repair is measured. `make faults` uses 5 GiB.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import trio

from tests.cluster.jetstream.test_replication import read_all
from tests.conformance.jetstream.test_snapshots import take_snapshot
from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, ENCRYPTED_NODE, JetStreamCluster, jetstream_cluster
from tests.kit.monitoring import count_cluster_bytes, get
from tests.kit.mqtt import mqtt_block, mqtt_clients
from tests.kit.servers import find_natsfleet

MIB = 1 << 20
STREAM_MIB = int(os.environ.get("REPAIR_STREAM_MIB") or (5 << 10 if is_long_run() else 32))
BLOCK_MIB = 8
PAYLOADS = [b"message-%02d." % number + bytes(2000) for number in range(1, 41)]
STORE_FAILED = 10077
MONITORING = "http: 127.0.0.1:-1"


async def restart(cluster: JetStreamCluster) -> None:
    """Stop every node cleanly, so that the messages are in blocks and not in memory, and start them again."""
    await stop_all(cluster)
    await cluster.start(*cluster.names)
    await cluster.wait_ready()


async def stop_all(cluster: JetStreamCluster) -> None:
    async with trio.open_nursery() as nursery:
        for name in list(cluster.servers):
            nursery.start_soon(cluster.stop, name)


async def fill(cluster: JetStreamCluster) -> None:
    async with cluster.client("n1") as js:
        await js.create_stream("KEPT", num_replicas=3, allow_direct=True)
        for payload in PAYLOADS:
            await js.publish("KEPT.a", payload)
    await cluster.wait_caught_up("KEPT", via="n1")


def flip(cluster: JetStreamCluster, name: str, text: bytes) -> None:
    """Flip a bit in each record with this text. An encrypted block is changed where the plain one of n1 has it."""
    plain = cluster.store("n1" if name == ENCRYPTED_NODE else name)
    blocks = [path for path in plain.rglob("streams/*/*.blk") if text in path.read_bytes()]
    assert blocks, f"{text!r} is in no block"
    for block in blocks:
        position, path = block.read_bytes().index(text) + len(text), cluster.store(name) / block.relative_to(plain)
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, position)[0] ^ 1]), position)


async def metric(cluster: JetStreamCluster, name: str, metric_name: str) -> float:
    lines = (await get(cluster.servers[name], "/metrics")).text.splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f"natsfleet_jetstream_{metric_name}"))


async def wait_for_metric(cluster: JetStreamCluster, name: str, metric_name: str, *, at_least: int = 1) -> None:
    async def is_reached() -> bool:
        return await metric(cluster, name, metric_name) >= at_least

    await eventually(is_reached, within_s=3 * CONVERGE_TIMEOUT_S, what=f"{metric_name} on {name}")


async def test_replicas_with_different_damage_repair_each_other(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, more=MONITORING) as cluster:
        await fill(cluster)
        await stop_all(cluster)
        for name, text in zip(cluster.names, (b"message-05.", b"message-20.", b"message-35."), strict=True):
            flip(cluster, name, text)
        await cluster.start(*cluster.names)
        await cluster.wait_caught_up("KEPT", via="n1")
        async with cluster.client("n1") as js:
            await js.create_stream("COPY", subjects=[], mirror={"name": "KEPT"})
            await js.wait_for_messages("COPY", len(PAYLOADS))
        assert await read_all(cluster, "n1") == PAYLOADS
        for name in cluster.names:
            await wait_for_metric(cluster, name, "repaired_messages_total")
            assert "repaired 0.blk of stream" in cluster.servers[name].log_text()
            assert await metric(cluster, name, "quarantined_replicas") == 0
        await stop_all(cluster)
        for name in cluster.names:
            await trio.run_process(
                [find_natsfleet(), "store", "verify", cluster.store(name)], env=os.environ | {"JS_KEY": name}
            )


async def test_message_is_lost_only_when_every_replica_has_failed(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, more=MONITORING) as cluster:
        await fill(cluster)
        await stop_all(cluster)
        for name in cluster.names:
            flip(cluster, name, b"message-10.")
        # The encrypted copy loses a whole frame, which the others repair except for this message.
        block = next(cluster.store(ENCRYPTED_NODE).rglob("streams/*/0.blk"))
        block.write_bytes(block.read_bytes()[: 4 << 12])
        await cluster.start("n1", "n3")
        leader = await cluster.wait_for_new_leader("KEPT", via="n1", excluding=())
        async with cluster.client(leader) as js, cluster.client(leader) as listener:
            await listener.client.subscribe("$JS.EVENT.ADVISORY.STREAM.MESSAGES_LOST.KEPT", sid="lost")
            assert "message 10 is damaged" in await js.expect_api_error("STREAM.MSG.GET.KEPT", STORE_FAILED, seq=10)
            refused = await js.request("$JS.API.DIRECT.GET.KEPT", b'{"seq":1,"batch":20}')
            assert refused.header.startswith(b"NATS/1.0 503 Message Damaged")
            assert b"500 message 10 is damaged" in (await take_snapshot(js, "KEPT"))[2]
            await wait_for_metric(cluster, leader, "damaged_replicas")
            assert (await get(cluster.servers[leader], "/healthz")).status == 503
            assert "lost" not in await js.state("KEPT")
            await cluster.start(ENCRYPTED_NODE)
            advisory = (await listener.client.expect_message(within_s=CONVERGE_TIMEOUT_S)).json()
            assert (advisory["count"], advisory["ranges"]) == (1, [[10, 10]])
        for name in cluster.names:
            await wait_for_metric(cluster, name, "lost_messages_total")
            assert "lost 1 message that no replica can read" in cluster.servers[name].log_text()
        assert await read_all(cluster, "n1") == PAYLOADS[:9] + PAYLOADS[10:]
        await restart(cluster)
        for name in cluster.names:
            await cluster.transfer_leadership("KEPT", to=name, via="n1")
            async with cluster.client(name) as js:
                assert (await js.state("KEPT"))["lost"] == {
                    "msgs": [10],
                    "bytes": 30 + len("KEPT.a") + len(PAYLOADS[9]),
                }


async def test_mqtt_session_and_retained_message_survive_damage(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, more=mqtt_block()) as cluster, mqtt_clients(4) as connect:
        device = await connect(cluster.servers["n1"], "device", clean=False)
        await device.subscribe("session-topic", 1)
        await device.publish("state", b"retained-value" + bytes(8), 1, retain=True)
        await device.disconnect()
        await stop_all(cluster)
        # The encrypted node keeps the only intact copies.
        for name in set(cluster.names) - {ENCRYPTED_NODE}:
            flip(cluster, name, b"session-topic")
            flip(cluster, name, b"retained-value")
        await cluster.start("n1", "n3")
        for stream in ("$MQTT_sessions", "$MQTT_rmsgs", "$MQTT_msgs"):
            await cluster.wait_for_new_leader(stream, via="n1", excluding=())
        await cluster.start(ENCRYPTED_NODE)
        await cluster.wait_ready()
        device = await connect(cluster.servers["n1"], "device", clean=False)
        assert device.session_present
        await device.publish("session-topic", b"still subscribed", 1)
        assert await device.payloads(1) == [b"still subscribed"]
        await device.subscribe("state", 1)
        assert await device.payloads(1) == [b"retained-value" + bytes(8)]


async def test_repair_of_a_block_transfers_little_and_causes_no_election(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, more=MONITORING) as cluster:
        payload = random.Random(1).randbytes(MIB // 8)
        async with cluster.client("n1") as js:
            leader = (await js.create_stream("KEPT", num_replicas=3))["cluster"]["leader"]
            for _ in range(8 * STREAM_MIB):
                assert "error" not in await js.publish("KEPT.a", payload)
        await cluster.wait_caught_up("KEPT", via=leader)
        before = await cluster.cluster_info("KEPT", via=leader)
        follower = next(name for name in cluster.names if name not in (leader, ENCRYPTED_NODE))
        await cluster.stop(follower)
        (block,) = cluster.store(follower).rglob("streams/*/1.blk")
        size = block.stat().st_size
        # A whole block is more than 1 % of a small stream.
        missing = size if STREAM_MIB > 200 * BLOCK_MIB else len(payload)
        os.truncate(block, size - missing)
        await cluster.start(follower)
        await wait_for_metric(cluster, follower, "repaired_messages_total", at_least=missing // len(payload))
        await cluster.wait_caught_up("KEPT", via=leader)
        transferred = sum([await count_cluster_bytes(cluster.servers[follower], way) for way in ("received", "sent")])
        print(f"{transferred} bytes between the nodes repaired {missing} bytes of a stream of {STREAM_MIB} MiB")
        assert missing <= transferred < STREAM_MIB * MIB // 100
        assert block.stat().st_size == size
        after = await cluster.cluster_info("KEPT", via=leader)
        assert (after["leader"], after["leader_since"]) == (leader, before["leader_since"])
