"""A copy waits for a message that takes minutes to cross a link, and still notices a consumer that is gone."""

import random

import trio

from natsfleet.jetstream_node.sourcing.consumer_request import DOMAIN_HEARTBEAT_NS, SECOND_NS
from natsfleet.jetstream_node.sourcing.link import STALL_TIMEOUT_S
from natsfleet.shared.wire.edge import format_upward_prefix
from tests.kit.eventually import eventually, pace
from tests.simulator.scenarios import simulated, simulated_hub

BYTES_PER_S = 4000
LARGEST_BYTES = 1_000_000
LARGE_BYTES = 200_000
OVERHEAD = 1.15
"""The protocol's other traffic may make a transfer this much longer. A message that is sent twice needs more."""


async def wait_for_one_crossing(server, stream, *, messages, size_bytes):
    async def has_arrived():
        async with server() as js:
            return (await js.state(stream))["messages"] == messages

    crossing_s = size_bytes / BYTES_PER_S
    began_s = trio.current_time()
    await eventually(has_arrived, within_s=OVERHEAD * crossing_s, poll_s=2, what=f"{messages} message(s) in {stream}")
    assert trio.current_time() - began_s > crossing_s / OVERHEAD


async def slow_down(site):
    await pace(2, why="the copies open their consumers")
    site.limit_bandwidth(BYTES_PER_S)


@simulated
async def test_largest_event_crosses_a_slow_link_once():
    """The small event would wait behind a second copy of the large one."""
    async with simulated_hub() as cluster:
        site = cluster.hub.sites["s1"]
        await slow_down(site)
        async with site.client() as till:
            await till.publish("events.s1.video", random.randbytes(LARGEST_BYTES))
            await till.publish("events.s1.sale")
        await wait_for_one_crossing(lambda: cluster.client("n1"), "EVENTS_s1", messages=2, size_bytes=LARGEST_BYTES)


@simulated
async def test_largest_value_crosses_a_slow_link_once():
    async with simulated_hub() as cluster:
        site = cluster.hub.sites["s1"]
        await slow_down(site)
        async with cluster.client("n1") as js:
            await js.publish("$KV.settings.map", random.randbytes(LARGEST_BYTES))
            await js.publish("$KV.settings.milk", b"200")
        await wait_for_one_crossing(site.client, "KV_settings", messages=2, size_bytes=LARGEST_BYTES)


@simulated
async def test_command_that_waits_behind_a_value_crosses_a_slow_link_once():
    """Commands use an existing consumer, which delivers them again whenever it is reset."""
    async with simulated_hub(edge="commands { max_age: 1d }") as cluster:
        site = cluster.hub.sites["s1"]
        await slow_down(site)
        async with cluster.client("n1") as js:
            await js.publish("$KV.settings.map", random.randbytes(LARGE_BYTES))
            await js.publish("commands.site.s1.update", random.randbytes(LARGE_BYTES))
        await wait_for_one_crossing(site.client, "COMMANDS", messages=1, size_bytes=2 * LARGE_BYTES)
        async with cluster.client("n1") as js, site.client() as till:
            await js.publish("commands.site.s1.restart")
            await till.wait_for_messages("COMMANDS", 2, within_s=5)


@simulated
async def test_consumer_that_is_gone_is_replaced_after_one_timeout():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        site = cluster.hub.sites["s1"]
        external = {"api": "$JS.s1.API", "deliver": format_upward_prefix("s1")}
        await slow_down(site)
        async with site.client() as till:
            await till.create_stream("LOGS")
            await till.publish("LOGS.first")
            await js.create_stream("COPY", sources=[{"name": "LOGS", "external": external}])
            await js.wait_for_messages("COPY", 1)
            await till.api("STREAM.DELETE.LOGS")
            await till.create_stream("LOGS")
            await till.publish("LOGS.second")
        await js.wait_for_messages("COPY", 2, within_s=DOMAIN_HEARTBEAT_NS / SECOND_NS + STALL_TIMEOUT_S + 3)
