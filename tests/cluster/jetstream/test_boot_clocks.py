"""Nodes that start with wrong clocks remove nothing that is not old."""

import pytest

from tests.kit.eventually import eventually, pace
from tests.simulator.scenarios import simulated, simulated_cluster

SECOND_NS = 10**9
DAY_NS = 86_400 * SECOND_NS


async def restart_all(cluster, *, offset_ns, downtime_s=0):
    await cluster.stop(*cluster.names)
    await pace(downtime_s, why="the downtime")
    for node in cluster.fleet.nodes.values():
        node.machine.set_clock_offset(offset_ns)
    await cluster.start().wait_ready()


async def read_state(js, stream):
    async def ask():
        return (await js.try_api(f"STREAM.INFO.{stream}")).get("state")

    return await eventually(ask)


@pytest.mark.parametrize("days", [365, -365])
@simulated
async def test_one_start_with_wrong_clocks_removes_nothing(days):
    async with simulated_cluster() as cluster:
        async with cluster.client() as js:
            await js.create_stream("S", num_replicas=3, max_age=7 * DAY_NS, allow_msg_ttl=True)
            await js.create_consumer("S", "idle", inactive_threshold=DAY_NS)
            await js.publish("S.aged")
            await js.publish("S.ttl", b"x", "Nats-TTL: 1h")
        await restart_all(cluster, offset_ns=days * DAY_NS)
        async with cluster.client() as js:
            assert (await read_state(js, "S"))["clock_lag"] // DAY_NS in (364, 365)
            await js.wait_for_stream_interest("S.aged")
            await js.publish("S.aged")
            await js.publish("S.ttl", b"x", "Nats-TTL: 1h")
            await pace(2, why="an expiry would have happened by then")
        await restart_all(cluster, offset_ns=0)
        await pace(2, why="an expiry would have happened by then")
        async with cluster.client() as js:
            state = await read_state(js, "S")
        assert (state["messages"], state["consumer_count"], state.get("clock_lag")) == (4, 1, None)


@simulated
async def test_messages_that_expired_during_a_downtime_are_gone_at_once():
    async with simulated_cluster() as cluster:
        async with cluster.client() as js:
            await js.create_stream("S", num_replicas=3, max_age=200 * SECOND_NS)
            await js.publish("S.old")
        await restart_all(cluster, offset_ns=0, downtime_s=300)
        async with cluster.client() as js:
            await js.wait_for_messages("S", 0, within_s=5)
            assert "clock_lag" not in await js.state("S")
