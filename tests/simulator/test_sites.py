"""Checks that the faults of a simulated site have the effects that tests rely on."""

import random
from datetime import datetime, timedelta

import trio

from tests.kit.eventually import eventually, pace
from tests.simulator.buckets import read_bucket
from tests.simulator.scenarios import simulated, simulated_hub


@simulated
async def test_days_pass_at_a_site_that_is_cut_off():
    async with simulated_hub(count=3) as cluster, cluster.client("n1") as js:
        site = cluster.hub.sites["s1"]
        async with site.client() as till:
            await till.wait_for_stream_interest("events.s1.sale")
            with site.cut_off():
                await till.publish("events.s1.sale")
                cluster.hub.skip_days(2)
                await till.publish("events.s1.sale")
                state = await till.state("EVENTS")
                assert (await js.state("EVENTS_s1"))["messages"] == 0
        assert datetime.fromisoformat(state["last_ts"]) - datetime.fromisoformat(state["first_ts"]) >= timedelta(days=2)
        await js.wait_for_messages("EVENTS_s1", 2)


@simulated
async def test_slow_link_takes_its_time():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        site = cluster.hub.sites["s1"]
        site.limit_bandwidth(32_000)
        began_s = trio.current_time()
        async with site.client() as till:
            await till.publish("events.s1.video", random.randbytes(160_000))
        await js.wait_for_messages("EVENTS_s1", 1)
        assert 4.8 < trio.current_time() - began_s < 7


@simulated
async def test_hub_is_restored_and_a_new_device_gets_its_bucket():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        site = cluster.hub.sites["s1"]
        await js.publish("$KV.settings.milk", b"200")
        await cluster.hub.back_up()
        await js.publish("$KV.settings.milk", b"300")
        await cluster.hub.restore(["KV_settings"])
        await cluster.hub.enrol(site)

        async def has_old_price():
            return await read_bucket(site, "settings") == {"milk": "200"}

        await eventually(has_old_price, within_s=60)


async def sample_backlog(cluster, js, *, bytes_per_s, payloads, seconds):
    """Record events on a slow link. Return the hub's status and the true backlog of each second."""
    site, samples = cluster.hub.sites["s1"], []
    async with site.client() as till:
        await till.wait_for_stream_interest("events.s1.sale")
        await till.publish("events.s1.sale")
        await js.wait_for_messages("EVENTS_s1", 1)
        await pace(10, why="the site reports that its copy reads")
        site.limit_bandwidth(bytes_per_s)
        for payload in payloads:
            await till.publish("events.s1.sale", payload)
    for _ in range(seconds):
        await pace(1, why="the interval of the samples")
        status = (await cluster.hub.describe(site)).status
        samples.append((status, 1 + len(payloads) - (await js.state("EVENTS_s1"))["messages"]))
    return samples


@simulated
async def test_backlog_stays_known_while_small_events_fill_a_slow_link():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        payloads = [random.randbytes(2000) for _ in range(300)]
        samples = await sample_backlog(cluster, js, bytes_per_s=32_000, payloads=payloads, seconds=15)
        assert all(status.is_counted for status, _ in samples)
        assert all(status.unsent >= missing > 0 for status, missing in samples[10:])


@simulated
async def test_backlog_is_unknown_while_the_status_waits_behind_a_large_event():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        payloads = [random.randbytes(480_000)]
        samples = await sample_backlog(cluster, js, bytes_per_s=32_000, payloads=payloads, seconds=30)
        assert all(missing == 1 and not status.is_counted for status, missing in samples[9:13])
        status, missing = samples[-1]
        assert status.is_counted and status.unsent == missing == 0
