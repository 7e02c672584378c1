"""J9 (deduplication) and J12 (at-least-once delivery) hold when leaders are killed or paused."""

from __future__ import annotations

from pathlib import Path

from tests.faults.lengths import cycles
from tests.faults.role_faults import fail_leader
from tests.faults.test_stream_faults import read_stored
from tests.kit.jetstream import ClusterJetStreamClient, header_block
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.raw_client import Message

MESSAGES_BETWEEN_FAULTS = 40
MIN_CYCLES = 2
SECOND_NS = 1_000_000_000


async def publish_until_acknowledged(js: ClusterJetStreamClient, number: int) -> None:
    """Retry with the same message ID until a PubAck arrives."""
    headers = header_block(f"Nats-Msg-Id: {number}")
    while True:
        try:
            response = await js.request("KEPT.a", b"%d" % number, headers=headers, within_s=0.5)
        except AssertionError:
            continue
        if response.payload.startswith(b'{"stream"') and "error" not in response.json():
            return


async def test_j9_retries_are_deduplicated_across_failovers(tmp_path: Path) -> None:
    count = MESSAGES_BETWEEN_FAULTS * (cycles(MIN_CYCLES) + 1)
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3, duplicate_window=600 * SECOND_NS)
            for number in range(count):
                if number and number % MESSAGES_BETWEEN_FAULTS == 0:
                    await fail_leader(cluster, "KEPT", cycle=number // MESSAGES_BETWEEN_FAULTS)
                await publish_until_acknowledged(js, number)
        assert await read_stored(cluster.servers["n1"]) == list(range(count))


async def fetch_one(js: ClusterJetStreamClient) -> Message | None:
    """Pull the next message, or return None if none arrives."""
    await js.pull("KEPT", "C", {"batch": 1, "expires": SECOND_NS})
    try:
        message = await js.client.expect_message(within_s=2)
    except AssertionError:
        return None
    return message if message.reply.startswith("$JS.ACK.") else None


async def try_ack(js: ClusterJetStreamClient, message: Message) -> bool:
    """Ack a message and return whether the server confirmed the ack."""
    try:
        return (await js.request(message.reply, b"+ACK", within_s=1)).header == b""
    except AssertionError:
        return False


class AckFloorChecker:
    """Checks that a consumer's ack floor never decreases."""

    def __init__(self) -> None:
        self.seq = 0

    async def check(self, js: ClusterJetStreamClient) -> None:
        """Fetch the ack floor and compare it with the previous value."""
        info = await js.try_api("CONSUMER.INFO.KEPT.C", within_s=1)
        if info:
            seq = info["ack_floor"]["stream_seq"]
            assert seq >= self.seq, f"the ack floor decreased from {self.seq} to {seq}"
            self.seq = seq


async def consume_all(cluster: JetStreamCluster, js: ClusterJetStreamClient, *, count: int) -> None:
    """Consume and ack all messages while leaders fail.

    A confirmation can be lost in a failover although the ack was stored, so the ack floor also signals completion.
    """
    delivered, confirmed = set[int](), set[int]()
    faults, floor = 0, AckFloorChecker()
    while len(confirmed) < count and floor.seq < count:
        if len(confirmed) >= MESSAGES_BETWEEN_FAULTS * (faults + 1):
            faults += 1
            await fail_leader(cluster, "KEPT", cycle=faults)
        message = await fetch_one(js)
        await floor.check(js)
        if message is None:
            continue
        number = int(message.payload)
        assert number not in confirmed, f"{number} was redelivered after its ack was confirmed"
        delivered.add(number)
        if await try_ack(js, message):
            confirmed.add(number)
    assert delivered == set(range(count))


async def test_j12_no_redelivery_after_confirmed_ack(tmp_path: Path) -> None:
    count = MESSAGES_BETWEEN_FAULTS * (cycles(MIN_CYCLES) + 1)
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream("KEPT", num_replicas=3)
        for number in range(count):
            await js.publish("KEPT.a", b"%d" % number)
        await js.create_consumer("KEPT", "C", ack_wait=SECOND_NS)
        await consume_all(cluster, js, count=count)
        info = await js.api("CONSUMER.INFO.KEPT.C")
        assert (info["num_ack_pending"], info["ack_floor"]["stream_seq"]) == (0, count)


async def test_j12_workqueue_removes_only_acked_messages(tmp_path: Path) -> None:
    count = MESSAGES_BETWEEN_FAULTS * (cycles(MIN_CYCLES) + 1)
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream("KEPT", num_replicas=3, retention="workqueue")
        for number in range(count):
            await js.publish("KEPT.a", b"%d" % number)
        await js.create_consumer("KEPT", "C", ack_wait=SECOND_NS)
        await consume_all(cluster, js, count=count)
        assert (await js.state("KEPT"))["messages"] == 0
