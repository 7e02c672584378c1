"""An API request reaches only the node that has claimed its stream, and is answered once when a claim is stale."""

import json
import os
import signal

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client

REQUESTS = 50


@pytest.fixture
async def cluster(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed("S", num_replicas=3)
    async with cluster.client() as js:
        await js.create_consumer("S", "C")
    return cluster


async def count_received(server, account):
    rows = (await get(server, "/accstatz?unused=1")).json()["account_statz"]
    return next(row["received"]["msgs"] for row in rows if row["acc"] == account)


async def wait_claimed(cluster, js, call="STREAM.INFO.S", *, leader, domain=""):
    """Wait until requests through `n1` leave out a node, and return that node."""
    bystander = "n3" if leader == "n2" else "n2"

    async def is_left_out():
        before = await count_received(cluster.fleet[bystander], "APP")
        for _ in range(REQUESTS):
            assert await js.try_api(call, domain=domain), f"{call} failed"
        return await count_received(cluster.fleet[bystander], "APP") == before

    await eventually(is_left_out, within_s=RECOVERY_S, what=f"{call} to leave out {bystander}")
    return bystander


async def find_leader(js):
    return (await js.api("STREAM.INFO.S"))["cluster"]["leader"]


async def test_requests_reach_only_their_leader(cluster):
    async with cluster.client() as js:
        leader = await find_leader(js)
        for call in ("STREAM.INFO.S", "CONSUMER.INFO.S.C", "CONSUMER.NAMES.S"):
            await wait_claimed(cluster, js, call, leader=leader)
        meta_leader = (await get(cluster.fleet["n1"], "/jsz")).json()["meta_cluster"]["leader"]
        await wait_claimed(cluster, js, "STREAM.NAMES", leader=meta_leader)


async def test_requests_from_a_leafnode_reach_only_their_leader(fleet):
    hub, cluster = fleet.addresses("hub")["hub"], JetStreamCluster(fleet)
    cluster.start("n1", more=f'leafnodes {{ listen: "{hub}" }}', jetstream="domain: hub")
    cluster.start("n2", "n3", jetstream="domain: hub")
    await cluster.seed("S", num_replicas=3)
    fleet.start("edge", f'leafnodes {{ remotes: [{{ url: "nats://app:app@{hub}" }}] }}')
    async with jetstream_client(fleet["edge"]) as js:
        info = await eventually(lambda: js.try_api("STREAM.INFO.S", domain="hub"), within_s=RECOVERY_S)
        await wait_claimed(cluster, js, leader=info["cluster"]["leader"], domain="hub")


@pytest.mark.parametrize(
    ("account", "subject", "queue"),
    [
        ("app", "$JS.API.STREAM.>", ""),
        ("app", "$JS.API.STREAM.>", "q"),
        ("app", "$JS.*.STREAM.>", ""),
        ("sys", "$JS.API.STREAM.>", ""),
    ],
)
async def test_subscriber_on_another_node_sees_claimed_requests(cluster, account, subject, queue):
    """The first filter is also that of the node's own API, so routes announce nothing new for it."""
    async with cluster.client() as js:
        bystander = await wait_claimed(cluster, js, leader=await find_leader(js))
        async with raw_client(cluster.fleet[bystander]) as watcher:
            await watcher.connect(headers=True, user=account, **{"pass": account})
            await watcher.subscribe(subject, queue=queue)
            await watcher.subscribe("$JS.ready", sid="2")
            async with cluster.client(user=account) as other:

                async def has_interest():
                    await other.send("$JS.ready")
                    await other.client.ping_pong()
                    return "$JS.ready" in (await get(cluster.fleet["n1"], "/routez?subs=1")).text

                await eventually(has_interest)
            await js.api("STREAM.INFO.S")
            while (await watcher.expect_message()).subject != "$JS.API.STREAM.INFO.S":
                pass


async def test_stream_on_another_node_stores_claimed_requests(fleet):
    cluster = JetStreamCluster(fleet)
    for name in cluster.names:
        cluster.start(name, more=f"server_tags: [{name}]")
    await cluster.seed("S", placement={"tags": ["n1"]})
    async with cluster.client() as js:
        await wait_claimed(cluster, js, "CONSUMER.NAMES.S", leader="n1")
        subjects = ["$JS.API.CONSUMER.NAMES.>"]
        await js.api("STREAM.CREATE.LOG", name="LOG", subjects=subjects, no_ack=True, placement={"tags": ["n2"]})
        await js.api("CONSUMER.NAMES.S")
        await js.wait_for_messages("LOG", 1)


async def test_each_request_is_executed_once_while_the_leader_changes(cluster):
    """A second execution of a delete would fail."""
    async with cluster.client() as js, raw_client(cluster.fleet["n1"]) as client:
        names = [f"D{number}" for number in range(200)]
        for name in names:
            await js.create_consumer("S", name)
        await wait_claimed(cluster, js, leader=await find_leader(js))
        await client.connect(headers=True)
        await client.subscribe("done.*")
        await js.send("$JS.API.STREAM.LEADER.STEPDOWN.S")
        await client.send(
            "".join(f"PUB $JS.API.CONSUMER.DELETE.S.{name} done.{name} 0\r\n\r\n" for name in names).encode()
        )
        responses = [await client.expect_message() for _ in names]
        assert sorted(response.subject for response in responses) == sorted(f"done.{name}" for name in names)
        assert all(response.json().get("success") for response in responses)
        assert (await js.api("CONSUMER.NAMES.S"))["consumers"] == ["C"]
        await client.ping_pong()


async def test_deleted_stream_is_reported_missing_at_once(cluster):
    async with cluster.client() as js, raw_client(cluster.fleet["n1"]) as client:
        await wait_claimed(cluster, js, leader=await find_leader(js))
        await client.connect(headers=True)
        await client.subscribe("done.*")
        await js.send("$JS.API.STREAM.DELETE.S")
        config = json.dumps({"subjects_filter": ">"})
        while True:
            await client.send(f"PUB $JS.API.STREAM.INFO.S done.1 {len(config)}\r\n{config}\r\n".encode())
            if (await client.expect_message()).json().get("error", {}).get("err_code") == 10059:
                return


async def test_claim_of_a_frozen_leader_is_ignored(cluster):
    """Its routes stay open until their pings time out, and so does its claim."""
    async with cluster.client() as js:

        async def leads_elsewhere():
            await js.api_unchecked("STREAM.LEADER.STEPDOWN.S", placement={"preferred": "n2"})
            return (await js.try_api("STREAM.INFO.S")).get("cluster", {}).get("leader") == "n2"

        await eventually(leads_elsewhere, within_s=RECOVERY_S)
        await wait_claimed(cluster, js, leader="n2")
        for pid in cluster.fleet["n2"].descendants():
            os.kill(pid, signal.SIGSTOP)

        async def has_new_leader():
            return (await js.try_api("STREAM.INFO.S", within_s=0.5)).get("cluster", {}).get("leader") in ("n1", "n3")

        try:
            await eventually(has_new_leader, within_s=20)
        finally:
            cluster.fleet.kill("n2")
