"""J8: wall clocks that are skewed, jump or freeze."""

import time
from datetime import datetime

import pytest
import trio

from tests.faults.lengths import cycles
from tests.kit.console import problems
from tests.kit.eventually import eventually, every
from tests.kit.jetstream import try_publish
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster, jetstream_cluster
from tests.kit.wall_clocks import WallClock

DAY_S = 86400


async def test_j8_clock_skew_causes_no_loss_or_lasting_offset(fleet):
    clock = WallClock(fleet.folder / "n1")
    cluster = JetStreamCluster(fleet, options={"n1": {"more_environment": clock.environment()}}).start()
    await cluster.seed(num_replicas=3, max_age=3 * 3600 * 10**9)
    async with cluster.client("n3") as js:

        async def make_leader(name):
            if (await js.try_api("STREAM.INFO.ORDERS")).get("cluster", {}).get("leader") == name:
                return True
            await js.try_api("STREAM.LEADER.STEPDOWN.ORDERS", placement={"preferred": name})
            return False

        async def measure_offset(name):
            """Store and consume one message with `name` as leader.

            Return the offset of its timestamp from the true time.
            """
            await eventually(lambda: make_leader(name), within_s=RECOVERY_S)
            seq = (await js.state("ORDERS"))["messages"] + 1
            for _ in range(2):
                assert (await eventually(lambda: try_publish(js, "ORDERS.new", str(seq))))["seq"] == seq
            await js.pull("ORDERS", "worker")
            message = await js.next_delivery()
            assert message.payload == b"%d" % seq
            await js.ack(message)
            return datetime.fromisoformat((await js.state("ORDERS"))["last_ts"]).timestamp() - time.time()

        await js.create_consumer("ORDERS", "worker", deliver_policy="new")
        for offset, is_frozen in [(3600, False), (-3600, False), (-1800, True)] * cycles(1):
            if is_frozen:
                clock.freeze(int(time.time()) + offset)
            else:
                clock.set_offset(offset)
            assert abs(await measure_offset("n1")) < 60
            assert abs(await measure_offset("n2")) < 60
    found = await eventually(lambda: problems(fleet["n1"], "ClockWrong"), within_s=RECOVERY_S)
    assert [problem["server"] for problem in found] == ["n1"] and "the time of the cluster" in found[0]["cause"]


@pytest.mark.parametrize("days", [-30, 365])
async def test_node_that_starts_with_a_wrong_clock_uses_that_of_its_peers(tmp_path, days):
    async with (
        jetstream_cluster(tmp_path, tags={"n3": "wrong"}, clocks_may_step=True) as cluster,
        cluster.client("n1") as js,
    ):
        await js.create_stream("S", max_age=7 * DAY_S * 10**9, placement={"tags": ["wrong"]})
        await cluster.stop("n3")
        cluster.clocks["n3"].set_offset(days * DAY_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.start("n3").wait_listening)
            async for _ in every(0.005):
                if (await js.request("S.first")).payload:
                    break
        await cluster.wait_ready()
        state = await js.state("S")
        assert state["messages"] == 1
        assert abs(datetime.fromisoformat(state["first_ts"]).timestamp() - time.time()) < 60
