"""natsfleet nodes in a JetStream cluster of nats-server."""

import pytest

from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.monitoring import get
from tests.operations.samples import fetch, sequences


def join_config(cluster):
    return f'{ACCOUNTS}cluster {{ name: C, listen: "127.0.0.1:-1", routes: ["nats://{cluster.routes["n1"]}"] }}\n'


@pytest.mark.parametrize("kind", ["core", "jetstream", "routers"])
async def test_clients_use_the_streams_of_nats_server(originals, fleet, kind):
    cluster = JetStreamCluster(originals).start()
    await cluster.seed(num_replicas=3)
    config = (
        join_config(cluster)
        + {"core": "", "jetstream": fleet.jetstream("new"), "routers": "fleet { routers: 2 }"}[kind]
    )
    fleet.start("new", config)
    for number in range(1, 7):
        async with jetstream_client(fleet["new"], "app") as js:
            await eventually(js.is_available)
            await js.create_stream_when_ready(f"S{number}", num_replicas=3)
            await js.create_consumer("ORDERS", "worker")
            await js.wait_for_stream_interest("ORDERS.new")
            await js.wait_for_consumer_interest("ORDERS", "worker")
            assert (await js.publish("ORDERS.new"))["seq"] == 20 + number
            messages = await fetch(js, "ORDERS", "worker", 1)
            assert sequences(messages) == [number]
            await js.ack(messages[0])
        fleet.reload("new", f"server_name: new\n{config}\nmax_connections: {100 + number}")

    async with jetstream_client(fleet["new"], "app") as ours, cluster.client() as theirs:
        # If the request were forwarded to nats-server twice, it would create a second consumer.
        await ours.client.subscribe("$JS.API.CONSUMER.CREATE.>", sid="watch")
        await ours.api("INFO")
        for js in (theirs, ours):
            await js.api("CONSUMER.CREATE.S1", stream_name="S1", config={"inactive_threshold": 60 * 10**9})

        async def has_both():
            # nats-server's meta leader may apply a consumer after the consumer's leader has responded.
            return (await theirs.api("CONSUMER.NAMES.S1"))["total"] >= 2

        await eventually(has_both)
        assert (await theirs.api("CONSUMER.NAMES.S1"))["total"] == 2


async def test_no_meta_group_forms_even_when_nats_server_is_down(originals, fleet):
    cluster = JetStreamCluster(originals).start()
    await cluster.wait_healthy()
    for name in "abc":
        fleet.start(name, join_config(cluster) + fleet.jetstream(name), monitoring=True)
    await eventually(lambda: all("is run by nats-server" in fleet[name].log_text() for name in "abc"), within_s=30)
    assert (await get(fleet["a"], "/healthz")).status == 200
    for name in cluster.names:
        originals.kill(name)
    async with jetstream_client(fleet["a"], "app") as js:

        async def has_no_meta_group():
            return not await js.is_available() and "Bootstrapping" not in fleet.logs()

        await consistently(has_no_meta_group, for_s=4)
