"""Checks that the faults of a simulated site have the effects that tests rely on."""

import random
from datetime import datetime, timedelta

import trio

from tests.kit.eventually import eventually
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
