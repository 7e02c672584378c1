"""A single node with a tier in a directory, in cases that take long on a real clock."""

import pytest

from natsfleet.jetstream_node.tiers import collector
from natsfleet.shared.engine.operations import TierStatuses
from tests.kit.eventually import eventually, pace
from tests.simulator.plans import YEAR_S
from tests.simulator.scenarios import simulated, simulated_cluster

KEEP_LOCAL_S = 20
METADATA = {"natsfleet.tier": "cold", "natsfleet.tier.keep_local": f"{KEEP_LOCAL_S}s"}
LARGE_BYTES = 1_000_000


def format_config(directory):
    return f'fleet {{ tiers {{ cold {{ url: "{directory}" }} }}, tier_upload_delay: "0s", tier_stamp_interval: "1s" }}'


async def read_uploaded_seq(cluster):
    (view,) = (await cluster.fleet["n1"].jetstream.store.operate(TierStatuses())).values()
    return view.uploaded_seq


@pytest.mark.parametrize("evidence", ["waiting", "last message", "later block"])
@simulated
async def test_message_from_the_future_is_uploaded_at_its_real_age(tmp_path, evidence):
    async with simulated_cluster(count=1, more=format_config(tmp_path)) as cluster:
        machine = cluster.fleet["n1"].machine
        async with cluster.client("n1") as js:
            await js.create_stream("S", subjects=["S"], metadata=METADATA)
            machine.set_clock_offset(YEAR_S * 10**9)
            await pace(1, why="the node reads its clock")
            await js.publish("S")
            machine.set_clock_offset(0)
            await pace(1, why="the node reads its clock")
            assert (await js.state("S"))["first_ts"].startswith("2031")
            if evidence == "last message":
                await js.publish("S")
            if evidence == "later block":
                for _ in range(10):
                    await js.publish("S", bytes(LARGE_BYTES))
        await pace(KEEP_LOCAL_S * 0.75, why="the message is not old enough")
        assert await read_uploaded_seq(cluster) == 0
        if evidence != "waiting":
            await cluster.stop("n1")
            await cluster.start("n1").wait_ready()
        if evidence == "later block":
            async with cluster.client("n1") as js:
                await js.publish("S")
        await eventually(lambda: read_uploaded_seq(cluster), within_s=KEEP_LOCAL_S * 0.6, what="an upload")


@simulated
async def test_object_whose_entries_were_lost_is_collected(tmp_path):
    collector.INTERVAL_S = collector.REPEAT_S = 1
    async with simulated_cluster(count=1, more=format_config(tmp_path)) as cluster, cluster.client("n1") as js:
        await js.create_stream("S", subjects=["S"], metadata=METADATA | {"natsfleet.tier.keep_local": "0"})
        await js.publish("S")
        (needed,) = await eventually(lambda: list(tmp_path.glob("*/*/*")), what="an upload")
        lost = needed.with_name(f"{7:012}-2-2-{1:016x}")
        lost.write_bytes(b"the stream has lost the entries of this upload")
        await eventually(lambda: not lost.exists(), what="the object to be deleted")
        assert needed.exists()
        await js.publish("S")
        await eventually(lambda: list(needed.parent.glob(f"{8:012}-2-2-*")), what="an upload with a later serial")
