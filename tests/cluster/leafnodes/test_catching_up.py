"""What a site's bucket costs its link after an outage follows the changes, and not the number of keys."""

import pytest

from tests.cluster.leafnodes.test_sources_of_sites import listener, site_config
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports
from tests.kit.slow_link import slow_link_to

BUCKET = {"max_msgs_per_subject": 1, "discard": "new", "allow_rollup_hdrs": True}
CHANGES = 100
BATCH = 5000
FAST_BYTES_PER_S = 1 << 27


async def fill(js, keys):
    """Every other sequence is replaced, so a list of the bucket's sequences would take two bytes for each key."""
    for first in range(0, keys, BATCH):
        await js.client.send(b"".join(2 * (b"PUB $KV.b.%d 1\r\nx\r\n" % key) for key in range(first, first + BATCH)))
        await js.wait_for_messages("KV_b", first + BATCH)


@pytest.mark.parametrize(
    ("keys", "bytes_max"), [(20_000, 25_000), pytest.param(1_000_000, 1_000_000, marks=pytest.mark.long)]
)
async def test_site_catches_up_at_the_cost_of_the_changes(fleet, keys, bytes_max):
    (port,), carried = free_ports(1), []
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    async with (
        jetstream_client(fleet["hub"]) as center,
        slow_link_to(port, bytes_per_s=FAST_BYTES_PER_S, on_carried=carried.append) as link,
    ):
        await center.create_stream("KV_b", subjects=["$KV.b.>"], **BUCKET)
        await fill(center, keys)
        fleet.start("shop", site_config(fleet, link))
        async with jetstream_client(fleet["shop"]) as shop:
            mirror = {"name": "KV_b", "external": {"api": "$JS.hub.API"}}
            await shop.api("STREAM.CREATE.KV_b", name="KV_b", mirror=mirror, **BUCKET)
            await shop.wait_for_messages("KV_b", keys, within_s=300)
        fleet.kill("shop")

        changed = range(1, keys, keys // CHANGES)
        for key in changed[::2]:
            await center.publish(f"$KV.b.{key}", b"new")
        for key in changed[1::2]:
            await center.publish(f"$KV.b.{key}", b"", "KV-Operation: DEL")
            await center.api("STREAM.PURGE.KV_b", filter=f"$KV.b.{key}")
        carried.clear()
        fleet.start("shop", site_config(fleet, link))
        async with jetstream_client(fleet["shop"]) as shop:
            await shop.wait_for_messages("KV_b", keys - CHANGES // 2, within_s=120)
            assert (await shop.state("KV_b"))["bytes"] == (await center.state("KV_b"))["bytes"]
        print(f"{sum(carried)} bytes for {keys} keys")
        assert sum(carried) < bytes_max
