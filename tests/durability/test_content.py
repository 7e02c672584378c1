"""Replica divergence, secure deletion and retention of stored messages."""

from contextlib import suppress

import pytest
import trio

from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.servers import find_natsfleet
from tests.simulator.scenarios import simulated, simulated_cluster

CRC32C_POLYNOMIAL = (0x105EC76F1).to_bytes(7, "little")
"""XORing this into any data leaves its checksum unchanged."""


def files_with(folder, text):
    paths = []
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            paths += [path] if text in path.read_bytes() else []
    return paths


async def test_divergent_replica_with_valid_checksums_is_rebuilt(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.stop("n3")
    forged = bytes(one ^ other for one, other in zip(b"order 7", CRC32C_POLYNOMIAL, strict=True))
    store = cluster.store("n3") / "jetstream"
    (block,) = files_with(store / "streams", b"order 7")
    block.write_bytes(block.read_bytes().replace(b"order 7", forged))
    await trio.run_process([find_natsfleet(), "store", "verify", cluster.store("n3")])
    await cluster.start("n3").wait_for_log("n3", "quarantined files of stream 'APP > ORDERS'")
    await cluster.wait_healthy()

    async def reports_only_the_quarantine():
        return (await get(fleet["n3"], "/jsz")).json()["incidents"] == {"quarantined": 1}

    # The node counts its damaged replicas once a second.
    await eventually(reports_only_the_quarantine, within_s=RECOVERY_S)
    await cluster.stop("n3")
    assert files_with(store / "quarantine", forged)
    assert files_with(store / "streams", b"order 7")
    assert not files_with(store / "streams", forged)


@pytest.mark.parametrize("count", [1, 3])
async def test_secure_delete_succeeds_once_no_replica_has_the_payload(fleet, count):
    cluster = JetStreamCluster(fleet, count).start()
    await cluster.seed(num_replicas=count)
    assert files_with(fleet.folder, b"order 7")
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
        await cluster.kill(*cluster.names)
    assert not files_with(fleet.folder, b"order 7")
    async with cluster.start().client() as js:
        await js.wait_for_messages("ORDERS", 19)


async def test_node_that_was_down_during_a_secure_delete_erases_the_payload_from_its_wal(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.stop("n3")
    await cluster.wait_for_new_leader("ORDERS", via="n1", excluding=["n3"])
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
    assert files_with(cluster.store("n3") / "jetstream/log", b"order 7")
    await cluster.start("n3").wait_healthy()

    async def is_erased():
        return not files_with(fleet.folder, b"order 7")

    await eventually(is_erased, within_s=RECOVERY_S)


@pytest.mark.parametrize("holder", ["n1", "n3"], ids=["leader", "follower"])
@simulated
async def test_secure_delete_fails_while_quarantine_may_have_the_payload(holder):
    async with simulated_cluster() as cluster, cluster.client() as js:
        for name in ("S", "OTHER"):
            await js.create_stream_when_ready(name, num_replicas=3)
            for _ in range(3):
                await js.publish(f"{name}.a", f"secret of {name}".encode())
            await cluster.wait_caught_up(name, via="n1")
        await cluster.transfer_leadership("S", to="n1", via="n1")
        quarantine = cluster.store(holder) / "jetstream/quarantine"
        quarantine.mkdir()
        (quarantine / "1-lost-1-1.blk").write_bytes(b"secret of S")
        refusal = await js.expect_api_error("STREAM.MSG.DELETE.S", 10057, seq=1)
        assert "the message is deleted" in refusal and f"quarantine/1-lost-1-1.blk on {holder}" in refusal
        await js.api("STREAM.MSG.DELETE.S", seq=2, no_erase=True)
        await js.api("STREAM.MSG.DELETE.OTHER", seq=1)
        (quarantine / "1-lost-1-1.blk").unlink()
        await js.api("STREAM.MSG.DELETE.S", seq=3)
        assert (await js.state("S"))["messages"] == 0


async def test_concurrent_secure_deletes_all_succeed(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed()
    async with cluster.client() as js:
        for seq in range(1, 20):
            await js.send("$JS.API.STREAM.MSG.DELETE.ORDERS", b'{"seq": %d}' % seq)
        for _ in range(1, 20):
            assert (await js.client.expect_message()).json()["success"]
        assert not files_with(fleet.folder, b"order 1")


async def test_secure_delete_erases_the_copy_that_a_crash_left_in_a_block(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed()
    async with cluster.client() as js:
        # An erasure ends with a checkpoint, which refers to the block that is still being written.
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
        await eventually(lambda: not files_with(fleet.folder, b"order 7"), within_s=RECOVERY_S)
        await js.publish("ORDERS.new", b"card number")
        await js.publish("ORDERS.new", b"x" * (300 << 10))
    await eventually(lambda: files_with(cluster.store("n1") / "jetstream/streams", b"card number"))
    fleet.kill("n1")
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=21)
    await eventually(lambda: not files_with(fleet.folder, b"card number"), within_s=RECOVERY_S)
    await cluster.stop("n1")
    await trio.run_process([find_natsfleet(), "store", "verify", cluster.store("n1")])
    async with cluster.start().client() as js:
        await js.wait_for_messages("ORDERS", 20)


async def test_filtered_source_leaves_other_workqueue_messages(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed(retention="workqueue")
    async with cluster.client() as js:
        await js.publish("ORDERS.east")
        await js.create_stream("EAST", sources=[{"name": "ORDERS", "filter_subject": "ORDERS.east"}])
        await js.wait_for_messages("EAST", 1)
        await js.wait_for_messages("ORDERS", 20)


async def test_consumer_with_pending_ack_is_not_inactive(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed()
    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "worker", inactive_threshold=3 * 10**9, ack_wait=120 * 10**9)
        await js.pull("ORDERS", "worker")
        await js.next_delivery()
        await consistently(lambda: js.try_api("CONSUMER.INFO.ORDERS.worker"), for_s=9)
