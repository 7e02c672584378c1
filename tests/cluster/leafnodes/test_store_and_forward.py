"""A site keeps its events until the hub has stored them, and the hub's figure for its backlog comes from that."""

import os

import pytest
import trio

from tests.cluster.leafnodes.test_site_status import read_gauge, until_gauge
from tests.kit.console import until_problem
from tests.kit.edge_hub import EdgeHub
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import jetstream_client
from tests.kit.slow_link import slow_link_to

TEMPLATE = """streams { EVENTS {
  subjects: ["events.>"], max_age: "1s", duplicate_window: "1s", max_msgs: 20, hub { max_msgs: 5, discard: new }
} }"""


async def test_events_wait_at_the_site_while_the_hubs_copy_is_full(fleet):
    hub = await EdgeHub(fleet, edge=TEMPLATE).wait_ready()
    async with jetstream_client(await hub.enrol("shop")) as shop, jetstream_client(fleet["n1"]) as center:

        async def fill():
            await shop.publish("events.sale")
            return (await shop.state("EVENTS"))["last_seq"] == 25

        await eventually(fill, within_s=30)
        refusal = (await shop.publish("events.sale"))["error"]["description"]
        assert refusal.endswith("the stream keeps its messages until its copy EVENTS_shop has stored them")
        await until_gauge(fleet["n1"], "unsent_messages", 20)
        assert "EVENTS has reached its max_msgs" in (await until_problem(fleet["n1"], "SiteUnhealthy"))["cause"]
        assert await read_gauge(fleet["n1"], "unsent_max_age_ratio") == 0
        assert (await shop.state("EVENTS"))["first_seq"] == 6

        config = (await center.api("STREAM.INFO.EVENTS_shop"))["config"]
        await center.api("STREAM.UPDATE.EVENTS_shop", **config | {"max_msgs": -1})
        await center.wait_for_messages("EVENTS_shop", 25)
        await shop.wait_for_messages("EVENTS", 0)


@pytest.mark.long
async def test_backlog_on_a_slow_link_is_never_too_low_and_at_most_ten_seconds_old(fleet):
    hub, count = await EdgeHub(fleet).wait_ready(), 1500
    async with slow_link_to(int(hub.listeners["n1"].rpartition(":")[2]), bytes_per_s=32_000) as port:
        await hub.join((await hub.run("add", "shop", "--no-tls", "--hub", f"127.0.0.1:{port}"))["token"])
        hub.start_site("shop")
        async with jetstream_client(fleet["shop"]) as shop, jetstream_client(fleet["n1"]) as center:
            await shop.wait_for_stream_interest("events.shop.sale")
            await shop.publish("events.shop.sale")
            await center.wait_for_messages("EVENTS_shop", 1)
            for _ in range(count - 1):
                await shop.publish("events.shop.sale", os.urandom(1000))
            started_s, truths, figure = trio.current_time(), {}, None
            while figure != 0 or trio.current_time() < started_s + 10:
                figure, now_s = await read_gauge(fleet["n1"], "unsent_reported_messages"), trio.current_time()
                truths[now_s] = count - (await center.state("EVENTS_shop"))["messages"]
                if earlier := [truth for at_s, truth in truths.items() if at_s <= now_s - 10]:
                    assert truths[now_s] <= figure <= 1.1 * earlier[-1]
                    print(f"after {now_s - started_s:.0f} s: {figure:.0f} reported, {truths[now_s]} unsent")
                assert now_s < started_s + 90, "the link needs less than a minute"
                await pace(1, why="the interval of the samples")
