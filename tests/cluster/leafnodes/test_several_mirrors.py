"""Each of a site's mirrors of one stream has a consumer of its own at the hub."""

from tests.kit.edge_hub import EdgeHub
from tests.kit.jetstream import jetstream_client

TEMPLATE = """streams {
  OWN { mirror { name: COMMANDS, filter_subject: "cmd.{{site()}}.>" }, hub { subjects: ["cmd.>"] } }
  ALL { mirror { name: COMMANDS, filter_subject: "cmd.all.>" } }
}"""


async def test_two_mirrors_of_one_stream_both_keep_up(fleet):
    hub = await EdgeHub(fleet, edge=TEMPLATE).wait_ready()
    async with jetstream_client(await hub.enrol("shop")) as shop, jetstream_client(fleet["n1"]) as center:
        await center.wait_for_stream_interest("cmd.any")
        for subject in ("cmd.shop.reboot", "cmd.all.reboot"):
            await center.publish(subject)
        for mirror in ("OWN", "ALL"):
            await shop.wait_for_messages(mirror, 1)
        consumers = [await center.api(f"CONSUMER.INFO.COMMANDS.{name}") for name in ("EDGE_shop", "EDGE2_shop")]
        assert {each["config"]["filter_subject"] for each in consumers} == {"cmd.shop.>", "cmd.all.>"}
