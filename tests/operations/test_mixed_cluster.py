"""natsfleet nodes in a JetStream cluster of nats-server."""

import pytest

from tests.durability.operated import ACCOUNTS, Operated
from tests.kit.eventually import eventually, holds
from tests.kit.jetstream import asker_at
from tests.kit.monitoring import get
from tests.operations.samples import sequences, take


def joining(cluster):
    return f'{ACCOUNTS}cluster {{ name: C, listen: "127.0.0.1:-1", routes: ["nats://{cluster.routes["n1"]}"] }}\n'


@pytest.mark.parametrize("kind", ["core", "jetstream", "routers"])
async def test_clients_use_the_streams_of_nats_server(originals, fleet, kind):
    cluster = Operated(originals).start()
    await cluster.seed(num_replicas=3)
    config = (
        joining(cluster) + {"core": "", "jetstream": fleet.jetstream("new"), "routers": "fleet { routers: 2 }"}[kind]
    )
    fleet.start("new", config)
    for number in range(1, 7):
        async with asker_at(fleet["new"], "app") as js:
            await eventually(js.is_served)
            await js.until_created(f"S{number}", num_replicas=3)
            await js.consumer("ORDERS", "worker")
            assert (await js.publish("ORDERS.new"))["seq"] == 20 + number
            messages = await take(js, "ORDERS", "worker", 1)
            assert sequences(messages) == [number]
            await js.ack(messages[0])
        fleet.reload("new", f"server_name: new\n{config}\nmax_connections: {100 + number}")

    async with asker_at(fleet["new"], "app") as ours, cluster.asker() as theirs:
        # A request that went to nats-server a second time would create a second consumer.
        await ours.client.subscribe("$JS.API.CONSUMER.CREATE.>", sid="watch")
        await ours.api("INFO")
        for js in (theirs, ours):
            await js.api("CONSUMER.CREATE.S1", stream_name="S1", config={"inactive_threshold": 60 * 10**9})
        assert (await theirs.api("CONSUMER.NAMES.S1"))["total"] == 2


async def test_no_meta_group_forms_even_when_nats_server_is_down(originals, fleet):
    cluster = Operated(originals).start()
    await cluster.healthy()
    for name in "abc":
        fleet.start(name, joining(cluster) + fleet.jetstream(name), monitoring=True)
    await eventually(lambda: all("is run by nats-server" in fleet[name].log_text() for name in "abc"), within_s=30)
    assert (await get(fleet["a"], "/healthz")).status == 200
    for name in cluster.names:
        originals.kill(name)
    async with asker_at(fleet["a"], "app") as js:

        async def has_no_meta_group():
            return not await js.is_served() and "Bootstrapping" not in fleet.logs()

        await holds(has_no_meta_group, for_s=4)
