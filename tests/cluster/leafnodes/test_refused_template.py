"""A site protects its unsent messages even while it refuses the rest of a stream's declaration."""

from tests.kit.edge_hub import EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client


async def test_stream_names_its_copy_while_a_lower_limit_awaits_confirmation(fleet):
    hub = await EdgeHub(fleet, edge="streams { EVENTS { subjects: [events], max_msgs: 2 } }").wait_ready()
    site = await hub.enrol("shop")
    async with jetstream_client(site) as shop:
        await shop.wait_for_messages("EVENTS", 0)
        hub.reload("streams { EVENTS { subjects: [events], max_msgs: 1, hub {} } }")
        await eventually(lambda: "lowers max_msgs from 2 to 1" in site.log_text(), within_s=20)
        config = (await shop.api("STREAM.INFO.EVENTS"))["config"]
    assert config["max_msgs"] == 2
    assert config["metadata"]["natsfleet-edge.copy"] == "EVENTS_shop"
    assert config["metadata"]["natsfleet-edge.unsent"] == "keep"
