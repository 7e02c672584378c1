"""A delivery that permissions keep from its only subscriber does not count, whichever node that subscriber is on."""

import pytest

from tests.kit.eventually import pace
from tests.kit.raw_client import raw_client
from tests.simulator.scenarios import simulated, simulated_cluster

USERS = """
accounts { APP { jetstream: enabled, users: [
    { user: app, password: app }
    { user: limited, password: limited, permissions { subscribe { deny: "S.secret" } } }
] } }
no_auth_user: app
"""
TAGS = {"n1": "first"}
POLICIES = {"none": {}, "explicit": {"max_deliver": 1, "ack_wait": 10**9}}
LIMITED = {"user": "limited", "pass": "limited"}


async def fill(js):
    await js.create_stream_when_ready("S", placement={"tags": ["first"]})
    await js.publish("S.secret", b"secret")


@pytest.mark.parametrize("ack_policy", POLICIES)
@pytest.mark.parametrize("node", ["n1", "n2"])
@simulated
async def test_denied_push_delivery_waits_for_a_subscriber_that_may_have_it(node, ack_policy):
    async with simulated_cluster(more=USERS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await fill(js)
        async with raw_client(cluster.servers[node]) as limited:
            await limited.connect(**LIMITED)
            # A deny entry applies to the deliveries of a connection once a wildcard subscription overlaps it.
            await limited.send(b"SUB S.* 1\r\nSUB push 2\r\n")
            await js.create_consumer("S", "C", deliver_subject="push", ack_policy=ack_policy, **POLICIES[ack_policy])
            await pace(5, why="the consumer delivers, and its ack wait ends")
            await limited.ping_pong()
        await js.client.send(b"SUB push 99\r\n")
        assert (await js.next_delivery()).payload == b"secret"


@pytest.mark.parametrize("restriction", ["", "fleet { restrict_reads: [APP] }"], ids=["deny list", "restricted reads"])
@simulated
async def test_delivery_to_a_denied_inbox_goes_to_the_next_pull(restriction):
    async with simulated_cluster(more=USERS + restriction, tags=TAGS) as cluster, cluster.client("n1") as js:
        await fill(js)
        await js.create_consumer("S", "C", ack_policy="none")
        async with raw_client(cluster.servers["n2"]) as limited:
            await limited.connect(**LIMITED)
            await limited.send(b"SUB S.* 1\r\nSUB inbox.limited.> 2\r\n")
            await pace(1, why="the interest reaches the leader")
            await js.client.send(b"PUB $JS.API.CONSUMER.MSG.NEXT.S.C inbox.limited.1 1\r\n1\r\n")
            await pace(1, why="the consumer delivers")
            await limited.ping_pong()
            await js.pull("S", "C", "1")
            assert (await js.next_delivery()).payload == b"secret"


@simulated
async def test_denied_subscriber_causes_no_repeats_for_another():
    async with simulated_cluster(more=USERS, tags=TAGS) as cluster, cluster.client("n3") as js:
        await fill(js)
        async with raw_client(cluster.servers["n2"]) as limited:
            await limited.connect(**LIMITED)
            await limited.send(b"SUB S.* 1\r\nSUB push 2\r\n")
            await js.client.send(b"SUB push 99\r\n")
            await pace(1, why="the interest reaches all nodes")
            await js.create_consumer("S", "C", deliver_subject="push", ack_policy="none")
            assert (await js.next_delivery()).payload == b"secret"
            await pace(5, why="a returned delivery would be repeated")
            await js.publish("S.open", b"open")
            assert (await js.next_delivery()).payload == b"open"


@pytest.mark.parametrize("nodes", [("n2", "n3"), ("n1", "n2")], ids="+".join)
@simulated
async def test_delivery_that_several_servers_withhold_waits_for_a_subscriber_that_may_have_it(nodes):
    async with simulated_cluster(more=USERS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await fill(js)
        async with raw_client(cluster.servers[nodes[0]]) as one, raw_client(cluster.servers[nodes[1]]) as other:
            for limited in (one, other):
                await limited.connect(**LIMITED)
                await limited.send(b"SUB S.* 1\r\nSUB push 2\r\n")
            await pace(1, why="the interest reaches all nodes")
            await js.create_consumer("S", "C", deliver_subject="push", ack_policy="none")
            await pace(5, why="the consumer delivers")
        await js.client.send(b"SUB push 99\r\n")
        assert (await js.next_delivery()).payload == b"secret"


@simulated
async def test_delivery_that_is_withheld_from_a_wide_subscription_goes_to_the_next_pull():
    async with simulated_cluster(more=USERS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await fill(js)
        await js.create_consumer("S", "C", ack_policy="none")
        async with raw_client(cluster.servers["n2"]) as limited:
            await limited.connect(**LIMITED)
            await limited.send(b"SUB S.* 1\r\nSUB wide.> 2\r\n")
            await pace(1, why="the interest reaches the leader")
            await js.client.send(b"PUB $JS.API.CONSUMER.MSG.NEXT.S.C wide.1 1\r\n1\r\n")
            await pace(1, why="the consumer delivers")
            await js.pull("S", "C", "1")
            assert (await js.next_delivery()).payload == b"secret"
