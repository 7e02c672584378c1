"""Copies store each message once after a restore, also through a merged stream or an existing consumer."""

from tests.kit.eventually import eventually
from tests.simulator.edge import read_stream
from tests.simulator.scenarios import simulated, simulated_hub
from tests.simulator.test_converging_mirrors import BUCKET, WAIT_S, expect_bucket, purge, put

SALES = 'streams { SALES { subjects: ["sales.{{site()}}.>"], hub { into: ALL, allow_direct: true } } }'
FEED = {"name": "FEED", "deliver_subject": "feed"}


async def expect_payloads(node, stream, expected):
    """Wait for the last payload, and then compare all."""

    async def read_to_the_end():
        payloads = [message.payload for message in await read_stream(node, stream) or ()]
        return payloads if expected[-1] in payloads else None

    assert await eventually(read_to_the_end, within_s=WAIT_S, poll_s=0.25) == expected


@simulated
async def test_merged_stream_repeats_nothing_after_a_restore_of_one_copy():
    async with simulated_hub(edge=SALES) as cluster, cluster.client("n1") as js:
        node, site = cluster.fleet["n1"], cluster.hub.sites["s1"]
        sold = []

        async def sell(count):
            async with site.client() as till:
                for _ in range(count):
                    sold.append(b"%d" % len(sold))

                    async def is_stored():
                        return "seq" in await till.publish("sales.s1.a", sold[-1])

                    await eventually(is_stored, within_s=WAIT_S, poll_s=0.5)
            await expect_payloads(node, "ALL", sold)

        await sell(2)
        await cluster.hub.back_up()
        await sell(2)
        assert await site.stop()
        site.start()
        await eventually(lambda: site.is_ready, within_s=WAIT_S)
        await cluster.hub.wait_connected(site)
        await sell(2)
        await cluster.hub.restore(["SALES_s1"])
        await sell(1)
        assert (await js.state("SALES_s1"))["messages"] == len(sold)


@simulated
async def test_source_with_an_existing_consumer_follows_a_restore_without_timestamps():
    async with simulated_hub(sites=0) as cluster, cluster.client("n1") as js:
        node = cluster.fleet["n1"]
        await js.create_stream("LOG")
        consumer = {"deliver_subject": "feed", "ack_policy": "flow_control"}
        await js.create_consumer("LOG", "FEED", **consumer)
        await js.api("STREAM.CREATE.ALL", name="ALL", sources=[{"name": "LOG", "consumer": FEED}], allow_direct=True)
        for payload in (b"1", b"2", b"3"):
            await js.publish("LOG.a", payload)
        await expect_payloads(node, "ALL", [b"1", b"2", b"3"])
        await js.create_consumer("LOG", "FEED", **consumer, description="An update keeps the copy's request.")
        assert "_nats.fleet.history" in (await js.api("CONSUMER.INFO.LOG.FEED"))["config"]["metadata"]
        # Timestamps cannot tell an origin that starts with its second message from a new one.
        await js.api("STREAM.MSG.DELETE.LOG", seq=1, no_erase=True)
        await cluster.hub.back_up()
        await js.publish("LOG.a", b"lost")
        await js.wait_for_messages("ALL", 4)
        await cluster.hub.restore(["LOG"])
        await js.publish("LOG.a", b"new")
        await expect_payloads(node, "ALL", [b"1", b"2", b"3", b"lost", b"new"])


@simulated
async def test_mirror_of_a_bucket_converges_through_an_existing_consumer():
    async with simulated_hub(sites=0) as cluster, cluster.client("n1") as js:
        node = cluster.fleet["n1"]
        await js.create_stream("KV_a", subjects=["$KV.a.>"], **BUCKET)
        await js.create_consumer("KV_a", "FEED", deliver_subject="feed", ack_policy="flow_control")
        await js.api("STREAM.CREATE.KV_b", name="KV_b", mirror={"name": "KV_a", "consumer": FEED}, **BUCKET)
        await put(js, "a", milk="200", voucher="valid")
        await expect_bucket(node, {"milk": "200", "voucher": "valid"}, "b")
        await cluster.hub.back_up()
        await purge(js, "voucher", "a")
        await put(js, "a", milk="0")
        await expect_bucket(node, {"milk": "0"}, "b")
        await cluster.hub.restore(["KV_a"])
        await put(js, "a", bread="90")
        await expect_bucket(node, {"milk": "200", "voucher": "valid", "bread": "90"}, "b")
