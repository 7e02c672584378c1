"""The memory of what a stream no longer has returns to the system."""

import pytest

from tests.faults.canary import MEGABYTE, resident_bytes
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster

SUBJECTS, BATCH = 600_000, 10_000


@pytest.mark.parametrize("call", ["DELETE", "PURGE"])
async def test_file_stream_returns_the_memory_of_its_subjects(fleet, call):
    cluster = JetStreamCluster(fleet, 1).start()
    server = fleet.servers["n1"]
    async with cluster.client() as js:
        await js.create_stream("S")
        before = resident_bytes(server)
        for start in range(0, SUBJECTS, BATCH):
            await js.client.send(b"".join(b"PUB S.device.%d.state 0\r\n\r\n" % n for n in range(start, start + BATCH)))
            assert "error" not in await js.publish("S.end")
        taken = resident_bytes(server) - before
        assert taken > 50 * MEGABYTE
        assert (await js.api(f"STREAM.{call}.S"))["success"]
        await eventually(
            lambda: resident_bytes(server) - before < taken / 3,
            within_s=20,
            error=lambda: AssertionError(f"{resident_bytes(server) - before} of {taken} bytes are left"),
        )
