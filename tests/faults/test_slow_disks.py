"""A node whose disk is slow or hung says so, and leaves its work to the nodes that can do it."""

from __future__ import annotations

import math
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from tests.kit.direct_gets import try_direct_get, try_exchange
from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.slow_disks import HUNG_MS, SlowDisk

MONITORING = 'http: "127.0.0.1:-1"'
STALLED = "the disk is probably slow or hung"
WORKER_BLOCKS_AFTER_S = 5


async def reports_stall(server: Server) -> bool:
    page = await get(server, "/healthz")
    return page.status == 503 and STALLED in page.json()["error"]


async def wait_healthy(server: Server) -> None:
    async def is_healthy() -> bool:
        return (await get(server, "/healthz")).status == 200

    await eventually(is_healthy, within_s=30, what="a healthy node")


@asynccontextmanager
async def publishing(server: Server) -> AsyncIterator[None]:
    """Keep the stream's replicas writing for the duration of the block."""

    async def publish() -> bool:
        await try_exchange(js, "S.load", b"x", within_s=0.2)
        return True

    async with jetstream_client(server) as js, trio.open_nursery() as nursery:
        nursery.start_soon(lambda: consistently(publish, for_s=math.inf))
        yield
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def cluster_led_by_n1(directory: Path) -> AsyncIterator[JetStreamCluster]:
    async with jetstream_cluster(directory, more=MONITORING, disks_may_stall=True) as cluster:
        async with cluster.client("n3") as js:
            await js.create_stream_when_ready("S", num_replicas=3, allow_direct=True)
            await js.wait_for_stream_interest("S.key")
            await js.publish("S.key", b"value")
        await cluster.transfer_leadership("S", to="n1", via="n3")
        await cluster.wait_caught_up("S", via="n3")
        try:
            yield cluster
        finally:
            for disk in cluster.disks.values():
                disk.set_delay(0)


@pytest.mark.parametrize("delay_ms", [300, 3000, HUNG_MS])
async def test_leader_with_a_stalled_disk_hands_over(tmp_path: Path, delay_ms: int) -> None:
    async with cluster_led_by_n1(tmp_path) as cluster, cluster.client("n1") as near, cluster.client("n3") as far:
        stalled = cluster.servers["n1"]
        async with publishing(cluster.servers["n2"]):
            cluster.disks["n1"].set_delay(delay_ms)
            await eventually(lambda: reports_stall(stalled), within_s=20, what="n1 to report its disk")
            await cluster.wait_for_new_leader("S", via="n3", excluding=["n1"])
            assert (await get(stalled, "/healthz?js-enabled-only=true")).status == 200

            async def reads_own_write() -> bool:
                value = str(trio.current_time()).encode()
                stored = await try_exchange(near, "S.key", value, within_s=2)
                read = await try_direct_get(near, "S.S.key", within_s=2)
                return stored is not None and b'"seq"' in stored.payload and read is not None and read.payload == value

            await eventually(reads_own_write, within_s=20, what="a write and a read through n1")
            if delay_ms == HUNG_MS:
                await consistently(reads_own_write, for_s=WORKER_BLOCKS_AFTER_S, what="service through n1")
                metrics = (await get(stalled, "/metrics")).text
                assert "\nnatsfleet_jetstream_storage_failing 1" in metrics
                assert "\nnatsfleet_healthy 0" in metrics
                assert STALLED in (await get(stalled, "/why/quorum")).text
            for name in "ABC":
                assert (await far.create_stream(name))["cluster"]["leader"] != "n1"
            cluster.disks["n1"].set_delay(0)
            await wait_healthy(stalled)
        await cluster.transfer_leadership("S", to="n1", via="n3")
        await eventually(reads_own_write, within_s=20, what="n1 to serve again")
        logged = f"WRN.*{STALLED}(?s:.*)INF.*no longer stalled"
        await eventually(lambda: re.search(logged, stalled.log_text()), what="the stall and its end in the log")


async def test_nodes_that_share_a_slow_disk_keep_their_work(tmp_path: Path) -> None:
    async with cluster_led_by_n1(tmp_path) as cluster, cluster.client("n1") as js, publishing(cluster.servers["n2"]):
        for disk in cluster.disks.values():
            disk.set_delay(300)
        for server in cluster.servers.values():
            await eventually(lambda server=server: reports_stall(server), within_s=20, what="a report of the disk")

        async def is_served() -> bool:
            read, stored = await try_direct_get(js, "S.S.key", within_s=4), await try_exchange(js, "S.b", within_s=4)
            return read is not None and read.payload == b"value" and stored is not None and b'"seq"' in stored.payload

        await eventually(is_served, within_s=20, what="slow answers")
        await consistently(is_served, for_s=2, what="slow answers")


async def test_leader_that_recovers_last_from_a_shared_stall_keeps_its_work_for_a_while(tmp_path: Path) -> None:
    async with cluster_led_by_n1(tmp_path) as cluster, cluster.client("n1") as js, publishing(cluster.servers["n2"]):
        for disk in cluster.disks.values():
            disk.set_delay(300)
        for server in cluster.servers.values():
            await eventually(lambda server=server: STALLED in server.log_text(), within_s=20, what="a warning")
        for name in ("n2", "n3"):
            cluster.disks[name].set_delay(0)
        for name in ("n2", "n3"):
            await wait_healthy(cluster.servers[name])

        async def is_served_by_n1() -> bool:
            await js.publish("S.b")
            return (await js.api("STREAM.INFO.S"))["cluster"]["leader"] == "n1"

        await consistently(is_served_by_n1, for_s=2, what="acks from the same leader")
        await cluster.wait_for_new_leader("S", via="n3", excluding=["n1"])


async def test_leader_keeps_its_work_through_a_short_stall(tmp_path: Path) -> None:
    async with cluster_led_by_n1(tmp_path) as cluster, cluster.client("n1") as js:

        async def is_acknowledged() -> bool:
            return "seq" in await js.publish("S.b")

        async def stall_once() -> None:
            cluster.disks["n1"].set_delay(HUNG_MS)
            await eventually(lambda: STALLED in cluster.servers["n1"].log_text(), what="a warning")
            await consistently(lambda: reports_stall(cluster.servers["n1"]), for_s=0.5, what="a report of the disk")
            cluster.disks["n1"].set_delay(0)

        # After a slow fsync, WAL writes run in the background, so the leader keeps sending heartbeats.
        cluster.disks["n1"].set_delay(30)
        await is_acknowledged()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stall_once)
            await consistently(is_acknowledged, for_s=3, what="an ack for each publish")
        assert (await js.api("STREAM.INFO.S"))["cluster"]["leader"] == "n1"


async def test_standalone_server_reports_a_hung_disk_and_acknowledges_afterwards(tmp_path: Path) -> None:
    disk, config = SlowDisk(tmp_path / "store"), f'jetstream {{ store_dir: "{tmp_path}/store" }}\n{MONITORING}'
    async with (
        running_server(ServerKind.NATSFLEET, config=config, more_environment=disk.environment()) as server,
        jetstream_client(server) as js,
    ):
        await js.create_stream("S")
        disk.set_delay(HUNG_MS)
        try:
            # The checkpoint of the meta state, which follows a new stream, meets the hang too.
            reply = await js.send("S.a", b"x")
            await eventually(lambda: reports_stall(server), within_s=20, what="a report of the disk")
            await eventually(lambda: STALLED in server.log_text(), what="a warning")
        finally:
            disk.set_delay(0)
        acknowledged = await js.client.expect_message()
        assert (acknowledged.subject, acknowledged.json()["seq"]) == (reply, 1)
        await js.publish("S.a")
        await wait_healthy(server)
