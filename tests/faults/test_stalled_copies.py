"""J13: a source has no gap and no duplicate, and shows when it stalls."""

from tests.durability.operated import Operated
from tests.kit.eventually import eventually, holds
from tests.kit.jetstream import asker_at
from tests.topology.layouts import ACCOUNTS

FLOW_CONTROL_IMPORT = '{service: {account: APP, subject: "$JS.FC.>"}}, '


async def payloads(js, stream, count):
    await js.until_stored(stream, count, within_s=60)
    await js.consumer(stream, "reader", ack_policy="none")
    await js.pull(stream, "reader", count)
    return [(await js.received()).payload.strip() for _ in range(count)]


async def test_j13_a_source_follows_an_origin_that_is_created_again(fleet):
    cluster = Operated(fleet, 1).start()
    await cluster.seed()
    async with cluster.asker() as js:
        await js.stream("COPY", sources=[{"name": "ORDERS"}])
        await js.until_stored("COPY", 20)
        await js.api("STREAM.DELETE.ORDERS")
        await cluster.seed()
        assert await payloads(js, "COPY", 40) == [b"order %d" % number for number in range(1, 21)] * 2


async def test_j13_blocked_flow_control_shows_as_lag_and_leaves_no_gap(fleet):
    assert FLOW_CONTROL_IMPORT in ACCOUNTS
    fleet.start("n1", ACCOUNTS.replace(FLOW_CONTROL_IMPORT, "") + fleet.jetstream("n1"))
    sent = [b"%d" % number for number in range(200)]
    async with asker_at(fleet["n1"], "app") as origin, asker_at(fleet["n1"], "guest") as js:
        await origin.stream("ORDERS")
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
        await holds(lag, for_s=2)
        fleet.reload("n1", "server_name: n1\n" + ACCOUNTS + fleet.jetstream("n1"))
        assert await payloads(js, "COPY", len(sent)) == sent
