"""The purge of an account is answered in time, outlasts its meta leader, and spares what is created after it."""

import json

from tests.cluster.jetstream.two_accounts import ACCOUNTS, TAGS, find_meta_leader_and_follower
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.simulator.scenarios import simulated, simulated_cluster

COUNT = 400
CREATES_AT_ONCE = 20
"""With many more, a busy machine does not start the last streams within the time that a request waits for them."""


async def create_streams(js, count, **config):
    for first in range(0, count, CREATES_AT_ONCE):
        names = [f"S{number}" for number in range(first, min(first + CREATES_AT_ONCE, count))]
        for name in names:
            await js.send(f"$JS.API.STREAM.CREATE.{name}", json.dumps({"name": name, **config}).encode())
        for _ in names:
            assert "error" not in (await js.client.expect_message(within_s=60)).json()


async def wait_for_stream_count(js, count):
    async def has_count():
        return (await js.try_api("INFO")).get("streams") == count

    await eventually(has_count, what=f"the account to have {count} streams", within_s=60)


async def test_purge_deletes_all_streams_of_only_that_account(tmp_path):
    async with (
        jetstream_cluster(tmp_path, more=ACCOUNTS) as cluster,
        cluster.client("n1") as js,
        jetstream_client(cluster.servers["n2"], "b") as other,
        jetstream_client(cluster.servers["n3"], "sys") as system,
    ):
        await other.create_stream_when_ready("S0", num_replicas=3)
        await other.publish("S0.a")
        await create_streams(js, 150)

        assert (await system.api("ACCOUNT.PURGE.A"))["initiated"]

        assert (await js.api("STREAM.NAMES"))["total"] == 0
        await wait_for_stream_count(js, 0)
        assert (await other.state("S0"))["messages"] == 1


@simulated
async def test_next_meta_leader_completes_a_purge_and_keeps_later_streams():
    async with simulated_cluster(more=ACCOUNTS, tags=TAGS) as cluster:
        leader, host = await find_meta_leader_and_follower(cluster)
        (third,) = set(cluster.names) - {leader, host}
        async with cluster.client(third) as js, jetstream_client(cluster.servers[third], "sys") as system:
            await create_streams(js, COUNT, placement={"tags": [host]})
            await js.publish("S0")
            # The deletions wait for the paused host, so the purge is still running when the meta leader dies.
            cluster.pause(host)
            await system.send("$JS.API.ACCOUNT.PURGE.A")

            async def has_begun():
                return (await js.api("STREAM.NAMES"))["total"] == 0

            await eventually(has_begun, what="the purge to begin")
            await cluster.kill(leader)
            cluster.resume(host)

            async def is_created():
                return "config" in await js.try_api("STREAM.CREATE.S0", name="S0", placement={"tags": [host]})

            await eventually(is_created, what="a new stream of an old name", within_s=60)
            assert (await js.api("INFO"))["streams"] == 1, "no old stream may exist beside a new one"
            await js.wait_for_stream_interest("S0")
            assert (await js.publish("S0"))["seq"] == 1
            await js.expect_api_error("STREAM.INFO.S1", 10059)
        assert any('is purging account "A"' in server.log_text() for server in cluster.servers.values())


async def test_purge_deletes_the_streams_of_an_account_that_is_no_longer_configured(fleet):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    fleet["n1"].wait_ready()
    async with jetstream_client(fleet["n1"], "b") as js:
        await create_streams(js, 2)
    fleet.kill("n1")
    fleet.start("n1", ACCOUNTS.replace("B {", "C {") + fleet.jetstream("n1"))
    fleet["n1"].wait_ready()
    async with jetstream_client(fleet["n1"], "sys") as system:
        await system.api("ACCOUNT.PURGE.B")
    fleet.kill("n1")
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    fleet["n1"].wait_ready()
    async with jetstream_client(fleet["n1"], "b") as js:
        assert (await js.api("STREAM.NAMES"))["total"] == 0


async def test_purge_ends_a_restore_that_is_being_uploaded(fleet):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    fleet["n1"].wait_ready()
    async with jetstream_client(fleet["n1"], "a") as js, jetstream_client(fleet["n1"], "sys") as system:
        upload = (await js.api("STREAM.RESTORE.S", config={"name": "S"}, state={}))["deliver_subject"]
        await js.request(upload, b"first chunk")
        await system.api("ACCOUNT.PURGE.A")
        error = (await js.request(upload)).json()["error"]
        assert error["description"] == "the account was purged during the restore"
        assert (await js.api("STREAM.NAMES"))["total"] == 0
