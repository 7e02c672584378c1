"""Disk space, descriptors and limits."""

import json
import resource
import shutil

import pytest

from tests.faults.lengths import is_long_run
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.small_disks import small_disk


@pytest.fixture(params=[64, 2048])
def disk(fleet, request):
    (fleet.folder / "n1").mkdir()
    with small_disk(fleet.folder / "n1", megabytes=request.param) as folder:
        yield folder
        print(fleet.logs())
        fleet.kill("n1")


async def fetch_limits(fleet):
    return (await get(fleet["n1"], "/jsz")).json()["config"]


async def test_kv_overwrites_use_bounded_disk_space(fleet, disk):
    keys, peak = 4096, 0
    batch = b"".join(b"PUB KV.%d 220\r\n%b\r\n" % (key, bytes(220)) for key in range(1, keys))
    async with JetStreamCluster(fleet, 1).start().client() as js:
        await js.create_stream("KV", max_msgs_per_subject=1)
        for total in range(keys, (5_000_000 if is_long_run() else 500_000) + keys, keys):
            await js.client.send(batch)
            assert await js.publish("KV.0") == {"stream": "KV", "seq": total}
            peak = max(peak, shutil.disk_usage(disk).used)
        assert (await js.state("KV"))["bytes"] >= 1 << 20
    print(f"{total} overwrites used at most {peak / 2**20:.1f} MiB")
    assert peak < 64 << 20


async def test_restart_keeps_default_storage_limit(fleet, disk):
    cluster = JetStreamCluster(fleet, 1).start()
    async with cluster.client() as js:
        await js.create_stream("BIG")
        for _ in range(200):
            assert "error" not in await js.publish("BIG.a", bytes(128 << 10))
    before = (await fetch_limits(fleet))["max_storage"]
    await cluster.start().check_serving("BIG", count=200)
    assert (await fetch_limits(fleet))["max_storage"] == pytest.approx(before, abs=1 << 20)


async def test_reload_changes_storage_limit(fleet):
    async with JetStreamCluster(fleet, 1).start(jetstream="max_file_store: 8MB").client() as js:
        await js.expect_api_error("STREAM.CREATE.BIG", 10047, name="BIG", max_bytes=16 << 20)
        fleet.reload("n1", "server_name: n1\n" + ACCOUNTS + fleet.jetstream("n1", "max_file_store: 32MB"))
        await js.create_stream_when_ready("BIG", max_bytes=16 << 20)
    assert (await fetch_limits(fleet))["max_storage"] == 32 << 20


async def request_all(js, requests):
    for start in range(0, len(requests), 100):
        for subject, body in requests[start : start + 100]:
            await js.send(subject, json.dumps(body).encode())
        for _ in requests[start : start + 100]:
            assert "error" not in (await js.client.expect_message(within_s=60)).json()


async def test_many_streams_work_with_few_descriptors(fleet):
    count, limit = (10_000, 1024) if is_long_run() else (400, 256)
    names = [f"S{number}" for number in range(count)]
    cluster = JetStreamCluster(fleet, 1, options={"n1": {"wrapper": ["prlimit", f"--nofile=128:{limit}"]}}).start()
    assert resource.prlimit(fleet["n1"].role_pid("nf-jetstream"), resource.RLIMIT_NOFILE) == (limit, limit)
    async with cluster.client() as js:
        await request_all(js, [(f"$JS.API.STREAM.CREATE.{name}", {"name": name}) for name in names])
        await request_all(js, [(name, name) for name in names])
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        await request_all(js, [(f"$JS.API.STREAM.MSG.GET.{name}", {"seq": 1}) for name in names])
    assert "[ERR]" not in fleet["n1"].log_text()


async def test_node_that_cannot_start_background_threads_says_so_and_stores_messages(fleet):
    # No stack of this size can be mapped. The forwarding thread and the stream worker set a size of their own.
    options = {"n1": {"more_environment": {"RUST_MIN_STACK": str(1 << 60)}}}
    cluster = JetStreamCluster(fleet, 1, options=options).start(more="fleet { engine_threads: 1 }")
    async with cluster.client() as js:
        await js.create_stream("S")
        for seq in range(1, 11):
            assert (await js.publish("S.a", bytes(500_000)))["seq"] == seq
    await cluster.wait_for_log("n1", "cannot start, so streams wait for its work")
