"""What stays in a stream's files, and what must leave them."""

from contextlib import suppress

import trio

from tests.durability.operated import RECOVERY_S, Operated
from tests.kit.eventually import eventually, holds
from tests.kit.monitoring import get
from tests.kit.servers import find_command

CRC32C_POLYNOMIAL = (0x105EC76F1).to_bytes(7, "little")
"""XORed into any data, it leaves the checksum unchanged."""


def files_with(folder, text):
    found = []
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            found += [path] if text in path.read_bytes() else []
    return found


async def test_a_payload_that_differs_under_valid_checksums_is_rebuilt(fleet):
    cluster = Operated(fleet).start()
    await cluster.seed(num_replicas=3)
    cluster.stop("n3")
    forged = bytes(one ^ other for one, other in zip(b"order 7", CRC32C_POLYNOMIAL, strict=True))
    store = cluster.store("n3") / "jetstream"
    (block,) = files_with(store / "streams", b"order 7")
    block.write_bytes(block.read_bytes().replace(b"order 7", forged))
    await trio.run_process([find_command(), "store", "verify", cluster.store("n3")])
    await cluster.start("n3").logs("n3", "quarantined files of stream 'APP > ORDERS'")
    await cluster.healthy()
    assert (await get(fleet["n3"], "/jsz")).json()["incidents"] == {"quarantined": 1}
    cluster.stop("n3")
    assert files_with(store / "quarantine", forged)
    assert files_with(store / "streams", b"order 7")
    assert not files_with(store / "streams", forged)


async def test_a_securely_deleted_payload_is_in_no_file_of_any_replica(fleet):
    cluster = Operated(fleet).start()
    await cluster.seed(num_replicas=3)
    assert files_with(fleet.folder, b"order 7")
    async with cluster.asker() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
    await eventually(lambda: not files_with(fleet.folder, b"order 7"), within_s=RECOVERY_S)
    async with cluster.start().asker() as js:
        await js.until_stored("ORDERS", 19)


async def test_a_filtered_source_leaves_other_jobs_in_a_work_queue(fleet):
    cluster = Operated(fleet, 1).start()
    await cluster.seed(retention="workqueue")
    async with cluster.asker() as js:
        await js.publish("ORDERS.east")
        await js.stream("EAST", sources=[{"name": "ORDERS", "filter_subject": "ORDERS.east"}])
        await js.until_stored("EAST", 1)
        await js.until_stored("ORDERS", 20)


async def test_a_consumer_with_a_message_in_progress_is_not_inactive(fleet):
    cluster = Operated(fleet, 1).start()
    await cluster.seed()
    async with cluster.asker() as js:
        await js.consumer("ORDERS", "worker", inactive_threshold=10**9, ack_wait=120 * 10**9)
        await js.pull("ORDERS", "worker")
        await js.received()
        await holds(lambda: js.try_api("CONSUMER.INFO.ORDERS.worker"), for_s=3)
