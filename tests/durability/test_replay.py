"""A restart applies the log again, and must come to the sequences and values that clients were told."""

import pytest

from tests.durability.test_content import files_with
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get


async def add(js, subject, amount):
    return await js.publish(subject, b"", f"Nats-Incr: +{amount}")


async def last_message(js, stream, subject):
    return (await js.api(f"STREAM.MSG.GET.{stream}", last_by_subj=subject))["message"]


async def start_with_checkpoint(fleet, count, **config):
    """Return a cluster whose checkpoints have the first message of `S.balance`, which is only in a block."""
    cluster = JetStreamCluster(fleet, count).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", allow_msg_counter=True, num_replicas=count, **config)
        await js.wait_for_stream_interest("S.balance")
        await add(js, "S.balance", 987654321)
    await cluster.stop(*cluster.names)
    await cluster.start().wait_healthy()
    return cluster


@pytest.mark.parametrize("count", [1, 3])
async def test_counter_keeps_its_value_after_a_secure_delete_and_a_crash(fleet, count):
    cluster = await start_with_checkpoint(fleet, count, max_age=3600 * 10**9)
    async with cluster.client() as js:
        await js.wait_for_stream_interest("S.balance")
        # The first delete ends with checkpoints, and the crash interrupts the second.
        await js.api("STREAM.MSG.DELETE.S", seq=(await add(js, "S.other", 1))["seq"])
        promised = await add(js, "S.balance", 1)
        await js.begin_secure_delete("S", 1)
    for name in cluster.names:
        fleet.kill(name)
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await js.wait_for_stream_interest("S.balance")
        ack = await add(js, "S.balance", 0)
        assert (ack["val"], ack["seq"]) == ("987654322", promised["seq"] + 1)
        assert "lost" not in await js.state("S")
    # The restart has not forgotten the secure delete.
    await eventually(lambda: not files_with(fleet.folder, b'"987654321"'), within_s=RECOVERY_S)
    for name in cluster.names:
        assert not (await get(fleet[name], "/jsz")).json().get("incidents")


async def test_messages_keep_their_sequences_if_the_total_of_a_counter_is_lost(fleet):
    cluster = await start_with_checkpoint(fleet, 1)
    async with cluster.client() as js:
        await js.wait_for_stream_interest("S.balance")
        acks = [await add(js, subject, 1) for subject in ("S.balance", "S.visits") * 3]
    fleet.kill("n1")
    for block in files_with(cluster.store("n1") / "jetstream/streams", b'"987654321"'):
        block.write_bytes(block.read_bytes().replace(b'"987654321"', b'"987654320"'))
    await cluster.start().wait_for_log("n1", "is replayed without the lost message 1")
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.wait_for_messages("S", len(acks))
        assert (await last_message(js, "S", "S.visits"))["seq"] == acks[-1]["seq"]
        assert (await js.state("S"))["lost"]["msgs"] == [1]


async def test_entries_that_are_small_but_slow_to_apply_lead_to_a_checkpoint(fleet):
    """Otherwise a start after a crash would search the stream again for every watcher that has ever existed."""
    cluster = await start_with_checkpoint(fleet, 1)

    def read_checkpoints():
        return {path: path.stat().st_mtime_ns for path in cluster.store("n1").glob("jetstream/streams/*/state.?")}

    async with cluster.client() as js:
        await js.create_stream("KEYS")
        for first in range(0, 50_000, 5_000):
            await js.client.send(b"".join(b"PUB KEYS.%d 0\r\n\r\n" % key for key in range(first, first + 5_000)))
            await js.wait_for_messages("KEYS", first + 5_000)
        before = read_checkpoints()
        # The entries of all rounds take 200 KB, far less than the WAL between two checkpoints.
        for _ in range(400):
            await js.create_consumer("KEYS", "watcher", deliver_policy="last_per_subject", filter_subject="KEYS.*")
            await js.api("CONSUMER.DELETE.KEYS.watcher")
            if read_checkpoints() != before:
                break
        assert read_checkpoints() != before


async def test_messages_keep_their_sequences_after_damage_in_the_middle_of_the_only_log(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S")
        await js.publish("S.x", b"first")
        await js.publish("S.x", b"to be damaged", "Nats-Msg-Id: 1")
        assert (await js.publish("S.x", b"again", "Nats-Msg-Id: 1"))["duplicate"]
        acks = {subject: await js.publish(subject) for subject in ("S.a", "S.b")}
    fleet.kill("n1")
    for segment in files_with(cluster.store("n1") / "jetstream/log", b"to be damaged"):
        segment.write_bytes(segment.read_bytes().replace(b"to be damaged", b"is so damaged"))
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await js.wait_for_stream_interest("S.x")
        assert (await js.publish("S.c"))["seq"] == acks["S.b"]["seq"] + 1
        for subject, ack in acks.items():
            assert (await last_message(js, "S", subject))["seq"] == ack["seq"]
        assert (await js.state("S"))["lost"]["msgs"] == [2]
