"""A replica that has lost its store catches up with one copy while its stream is written."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Any, Final

import trio

from tests.faults.lengths import is_long_run
from tests.kit.console import column, load_page
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.monitoring import count_cluster_bytes, get
from tests.kit.small_disks import small_disk

MIB: Final = 1 << 20
STREAM_MIB: Final = 5120 if is_long_run() else 96
STORE: Final = "max_file_store: 20GB" if is_long_run() else "max_file_store: 200MB, max_outstanding_catchup: 64KB"
"""The short run has a WAL that is as small beside its stream as that of the long run, and a copy that can be watched."""
TIMEOUT_S: Final = 1200 if is_long_run() else 90
PAYLOAD: Final = os.urandom(16 << 10)
BATCH_MIB_MAX: Final = 8
MONITORING: Final = 'http: "127.0.0.1:-1"'
LEADER: Final = "n1"
WIPED: Final = "n3"


async def publish(js: JetStreamClient, mib: int) -> None:
    frame = b"PUB S.a %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD)
    await js.client.send(frame * (mib * MIB // len(PAYLOAD) - 1))
    assert "error" not in await js.publish("S.a", PAYLOAD)


async def received_mib(cluster: JetStreamCluster) -> int:
    """Return what the wiped node has read from the other nodes."""
    return await count_cluster_bytes(cluster.servers[WIPED], "received") // MIB


async def describe_wiped(js: JetStreamClient) -> dict[str, Any]:
    cluster = (await js.api("STREAM.INFO.S"))["cluster"]
    assert cluster["leader"] == LEADER
    return next(replica for replica in cluster["replicas"] if replica["name"] == WIPED)


async def fill_and_wipe(cluster: JetStreamCluster, js: JetStreamClient, mib: int) -> None:
    await js.create_stream_when_ready("S", num_replicas=3, max_bytes=mib * MIB)
    await cluster.transfer_leadership("S", to=LEADER, via=LEADER)
    await cluster.wait_caught_up("S", via=LEADER)
    await cluster.kill(WIPED)
    shutil.rmtree(cluster.store(WIPED))
    for _ in range(mib // BATCH_MIB_MAX):
        await publish(js, BATCH_MIB_MAX)
    await cluster.start(WIPED)


async def pause_during_the_copy(cluster: JetStreamCluster, js: JetStreamClient) -> None:
    async def is_copying() -> bool:
        return (await describe_wiped(js)).get("catchup", {}).get("copied_bytes", 0) > 0

    await fill_and_wipe(cluster, js, 16)
    await eventually(is_copying, within_s=60, what="the copy to begin")
    cluster.pause(WIPED)


async def test_wiped_replica_catches_up_with_one_copy_at_half_its_rate(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, more=MONITORING, jetstream=STORE) as cluster, cluster.client(LEADER) as js:
        await fill_and_wipe(cluster, js, STREAM_MIB)
        wal = next(cluster.store(LEADER).glob("**/manifest")).with_name("log")
        started_s, published, wal_mib, reports = trio.current_time(), 0, 0, []

        async def is_current() -> bool:
            """Publish half of what the replica has received, and so go on for as long as it receives anything."""
            nonlocal published, wal_mib
            while True:
                received, replica = await received_mib(cluster), await describe_wiped(js)
                assert received < 1.25 * STREAM_MIB + published, "the stream was copied more than once"
                if "catchup" in replica:
                    reports.append(replica["catchup"])
                elif received >= STREAM_MIB and replica["current"] and not replica.get("pending"):
                    return True
                due = min(received // 2 - published, BATCH_MIB_MAX)
                if due <= 0:
                    return False
                await publish(js, due)
                published += due
                with os.scandir(wal) as files:
                    wal_mib = max(wal_mib, sum(measure(file) for file in files) // MIB)

        await eventually(is_current, within_s=TIMEOUT_S, what="the wiped replica to be current")
        print(
            f"{STREAM_MIB} MiB: current after {trio.current_time() - started_s:.0f} s, "
            f"{await received_mib(cluster)} MiB received, {published} MiB published, WAL of up to {wal_mib} MiB"
        )
        begun = [report for report in reports if report["phase"] != "waiting"]
        assert {report["copies"] for report in begun} == {1}
        copied = [report["copied_bytes"] for report in begun]
        assert copied == sorted(copied) and copied[0] < copied[-1] <= begun[-1]["total_bytes"]
        assert published >= 0.45 * STREAM_MIB

        async def last_sequences() -> set[int]:
            pages = [(await get(server, "/jsz?streams=true")).json() for server in cluster.servers.values()]
            return {page["account_details"][0]["stream_detail"][0]["state"]["last_seq"] for page in pages}

        async def is_healthy_and_equal() -> bool:
            return (await get(cluster.servers[WIPED], "/healthz")).status == 200 and len(await last_sequences()) == 1

        await eventually(is_healthy_and_equal, within_s=60, what="equal replicas")
        assert "no longer keeps its log" not in cluster.servers[LEADER].log_text()
    for name in cluster.names:
        shutil.rmtree(cluster.store(name))


def measure(file: os.DirEntry[str]) -> int:
    """Return the space of a file of the WAL, unless it is gone or is also a block."""
    try:
        stat = file.stat()
    except FileNotFoundError:
        return 0
    return stat.st_blocks * 512 if stat.st_nlink == 1 else 0


async def test_stream_info_and_console_show_the_progress(tmp_path: Path) -> None:
    slow_copy = "max_file_store: 32MB, max_outstanding_catchup: 4KB"
    async with (
        jetstream_cluster(tmp_path, more=MONITORING, jetstream=slow_copy) as cluster,
        cluster.client(LEADER) as js,
    ):
        await pause_during_the_copy(cluster, js)
        progress = (await describe_wiped(js))["catchup"]
        assert (progress["phase"], progress["copies"]) == ("copy", 1)
        assert progress["copied_bytes"] < 15 * MIB < progress["total_bytes"] < 25 * MIB

        async def find_table() -> dict[str, Any] | None:
            return (await load_page(cluster.servers[LEADER], "stream", account="$G", stream="S")).get("Catching up")

        table = await eventually(find_table, within_s=30, what="the progress in the console")
        assert [column(table, at) for at in (0, 1, 3)] == [[WIPED], ["copying the stream"], ["1"]]
        assert " of " in column(table, 2)[0]
        cluster.resume(WIPED)


async def test_stalled_copy_does_not_fill_the_disk_of_the_leader(tmp_path: Path) -> None:
    disk_mib = 128
    (tmp_path / LEADER).mkdir()
    with small_disk(tmp_path / LEADER, megabytes=disk_mib):
        async with (
            jetstream_cluster(tmp_path, jetstream="max_outstanding_catchup: 4KB") as cluster,
            cluster.client(LEADER) as js,
        ):
            await pause_during_the_copy(cluster, js)
            for _ in range(disk_mib):
                await publish(js, 1)
            log = cluster.servers[LEADER].log_text()
            assert "MiB of extra disk space" in log and "no space left" not in log
            cluster.resume(WIPED)
