"""J13: mirrors and sources have no gaps or duplicates, and report a stall as lag."""

from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.topology.layouts import ACCOUNTS

FLOW_CONTROL_IMPORT = '{service: {account: APP, subject: "$JS.FC.>"}}, '


async def read_payloads(js, stream, count):
    await js.wait_for_messages(stream, count, within_s=60)
    await js.create_consumer(stream, "reader", ack_policy="none")
    await js.pull(stream, "reader", count)
    return [(await js.next_delivery()).payload.strip() for _ in range(count)]


async def test_j13_source_follows_recreated_origin(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed()
    async with cluster.client() as js:
        await js.create_stream("COPY", sources=[{"name": "ORDERS"}])
        await js.wait_for_messages("COPY", 20)
        await js.api("STREAM.DELETE.ORDERS")
        await cluster.seed()
        assert await read_payloads(js, "COPY", 40) == [b"order %d" % number for number in range(1, 21)] * 2


async def test_j13_blocked_flow_control_shows_as_lag_and_leaves_no_gap(fleet):
    assert FLOW_CONTROL_IMPORT in ACCOUNTS
    fleet.start("n1", ACCOUNTS.replace(FLOW_CONTROL_IMPORT, "") + fleet.jetstream("n1"))
    sent = [b"%d" % number for number in range(200)]
    async with jetstream_client(fleet["n1"], "app") as origin, jetstream_client(fleet["n1"], "guest") as js:
        await origin.create_stream("ORDERS")
        for payload in sent:
            await origin.publish("ORDERS.new", payload.ljust(64 << 10))
        await js.api(
            "STREAM.CREATE.COPY",
            name="COPY",
            mirror={"name": "ORDERS", "external": {"api": "APP.API", "deliver": "copy"}},
        )

        async def lag():
            return (await js.api("STREAM.INFO.COPY"))["mirror"]["lag"]

        await eventually(lag, within_s=10)
        await consistently(lag, for_s=2)
        fleet.reload("n1", "server_name: n1\n" + ACCOUNTS + fleet.jetstream("n1"))
        assert await read_payloads(js, "COPY", len(sent)) == sent
