"""After a crash, each inbox with an open pull is told once, at a time when its next pull is served."""

import json
import os
import signal
from contextlib import AsyncExitStack

import pytest

from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster
from tests.kit.servers import ServerKind, running_server

PULL = json.dumps({"batch": 1, "expires": 300 * 10**9}).encode()


async def pull(worker):
    await worker.publish("$JS.API.CONSUMER.MSG.NEXT.S.C", PULL, reply="inbox")


async def open_two_pulls(worker, js):
    """The second request has a heartbeat, whose arrival proves that both have waited for some time."""
    await worker.subscribe("inbox")
    await pull(worker)
    beating = {"batch": 1, "expires": 300 * 10**9, "idle_heartbeat": 10**8}
    await worker.publish("$JS.API.CONSUMER.MSG.NEXT.S.C", json.dumps(beating).encode(), reply="inbox")
    assert b"100 Idle Heartbeat" in (await worker.expect_message()).header
    assert (await js.api("CONSUMER.INFO.S.C"))["num_waiting"] == 2


async def next_other_than_heartbeat(worker):
    while b"100 Idle Heartbeat" in (message := await worker.expect_message(within_s=CONVERGE_TIMEOUT_S)).header:
        pass
    return message


async def expect_one_status_and_then_a_job(worker, js):
    assert (await next_other_than_heartbeat(worker)).header == b"NATS/1.0 409 Leadership Change\r\n\r\n"
    await pull(worker)
    await js.publish("S.job", b"job")
    assert (await worker.expect_message()).payload == b"job"


@pytest.mark.parametrize("fault", ["kill", "pause", "kill of the role", "late reconnect"])
async def test_next_leader_ends_the_open_pulls(tmp_path, fault):
    async with jetstream_cluster(tmp_path) as cluster, AsyncExitStack() as stack:
        async with cluster.client("n1") as js:
            leader = (await js.create_stream("S", num_replicas=3))["cluster"]["leader"]
            await js.create_consumer("S", "C")
        via = next(name for name in cluster.names if name != leader)
        await cluster.wait_caught_up("S", via=via)
        js = await stack.enter_async_context(cluster.client(via))
        await js.wait_for_consumer_interest("S", "C")
        home = cluster.servers[leader if fault == "late reconnect" else via]
        worker = await stack.enter_async_context(connected_client(home, headers=True, no_responders=True))
        await open_two_pulls(worker, js)

        if fault == "pause":
            cluster.pause(leader)
        elif fault == "kill of the role":
            os.kill(cluster.servers[leader].role_pid("nf-jetstream"), signal.SIGKILL)
        else:
            await cluster.kill(leader)
        if fault == "late reconnect":
            await cluster.wait_for_new_leader("S", via=via, excluding=[leader])
            worker = await stack.enter_async_context(connected_client(cluster.servers[via], headers=True))
            await worker.subscribe("inbox")
        await expect_one_status_and_then_a_job(worker, js)
        if fault == "pause":
            await cluster.kill(leader)


async def test_restarted_role_of_a_single_server_ends_the_open_pulls(tmp_path):
    async with (
        running_server(ServerKind.NATSFLEET, config=f'jetstream {{ store_dir: "{tmp_path}" }}') as server,
        jetstream_client(server) as js,
        connected_client(server, headers=True, no_responders=True) as worker,
    ):
        await js.create_stream("S")
        await js.create_consumer("S", "C")
        await open_two_pulls(worker, js)
        os.kill(server.role_pid("nf-jetstream"), signal.SIGKILL)
        await expect_one_status_and_then_a_job(worker, js)


async def test_ack_is_confirmed_after_a_crash_that_forgot_its_delivery(tmp_path):
    async with (
        running_server(ServerKind.NATSFLEET, config=f'jetstream {{ store_dir: "{tmp_path}" }}') as server,
        jetstream_client(server) as js,
    ):
        await js.create_stream("S")
        await js.create_consumer("S", "C", max_deliver=1)
        await js.publish("S.job")
        role = server.role_pid("nf-jetstream")
        await js.pull("S", "C")
        job = await js.next_delivery()
        os.kill(role, signal.SIGKILL)
        await eventually(lambda: js.try_api("CONSUMER.INFO.S.C", within_s=1.0), within_s=CONVERGE_TIMEOUT_S)
        await js.ack(job)
        info = await js.api("CONSUMER.INFO.S.C")
        assert (info["ack_floor"]["stream_seq"], info["num_pending"], info["num_ack_pending"]) == (1, 0, 0)
