"""A node notices that one of its files is gone or outdated, and loses nothing that it can avoid losing.

See `docs/design/storage.md#required-files`.
"""

import shutil
import subprocess

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.servers import find_natsfleet

IDENTITY = ("node.json", "node-again.json")
RECOVERED = "'APP > ORDERS' lost its quorum and resumes"


def files(cluster, name="n1"):
    return cluster.store(name) / "jetstream"


def delete(store, *patterns):
    for pattern in patterns:
        paths = list(store.glob(pattern))
        assert paths, pattern
        for path in paths:
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def segment_with(store, payload):
    [segment] = [path for path in store.glob("log/*.log") if payload in path.read_bytes()]
    return segment


def verify(cluster):
    command = [find_natsfleet(), "store", "verify", cluster.store("n1")]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return result.returncode, result.stdout + result.stderr


async def standalone_with_blocks(fleet, jetstream=""):
    """Return a stopped node whose stream has 20 messages in its blocks."""
    cluster = JetStreamCluster(fleet, 1).start(jetstream=jetstream)
    await cluster.seed()
    await cluster.stop("n1")
    return cluster


async def wait_for_stream_recovery(cluster):
    await cluster.wait_for_log("n1", RECOVERED)
    assert "natsfleet_jetstream_recoveries_total" in (await get(cluster.fleet["n1"], "/metrics")).text


async def test_node_with_an_older_copy_of_its_newest_segment_does_not_outvote_an_intact_one(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    segment = segment_with(files(cluster, "n2"), b"order 20")
    old = segment.read_bytes()
    await cluster.stop("n3")
    await cluster.check_serving()
    for name in ("n1", "n2"):
        fleet.kill(name)
    segment.write_bytes(old)
    await cluster.start("n2", "n3").wait_for_log("n2", f"(log/{segment.name})")
    await cluster.wait_for_log("n3", "has NO quorum")
    await cluster.start("n1").check_serving(at="n3", count=21)


async def test_standalone_node_reports_its_last_acknowledged_message_cut_off(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed()
    fleet.kill("n1")
    segment = segment_with(files(cluster), b"order 20")
    data = segment.read_bytes()
    # Without the sync markers, the segment itself says nothing about its length.
    segment.write_bytes(data[:4096] + bytes(8192) + data[12288 : data.index(b"order 20") - 200])
    status, report = verify(cluster)
    assert (status, segment.name in report) == (1, True), report
    await wait_for_stream_recovery(cluster.start())
    async with cluster.client() as js:
        assert 17 <= (await js.state("ORDERS"))["messages"] < 20


@pytest.mark.parametrize(
    "patterns",
    [("node.json", "streams.json", "streams/1/state.0"), ("manifest", "node-again.json", "streams-again.json")],
)
async def test_standalone_node_restores_missing_files(fleet, patterns):
    cluster = await standalone_with_blocks(fleet)
    assert verify(cluster)[0] == 0
    delete(files(cluster), *patterns)
    status, report = verify(cluster)
    assert (status, f"{patterns[0]} is missing" in report) == (1, True), report
    await cluster.start().check_serving()
    for name in patterns:
        assert (files(cluster) / name).exists()
        assert f"{name} is missing" in fleet["n1"].log_text()
    assert RECOVERED not in fleet["n1"].log_text()
    await cluster.stop("n1")
    assert verify(cluster)[0] == 0


async def test_standalone_node_without_its_wal_keeps_its_blocks(fleet):
    cluster = await standalone_with_blocks(fleet)
    delete(files(cluster), "log")
    await wait_for_stream_recovery(cluster.start())
    await cluster.check_serving()


async def test_stream_after_a_lost_meta_entry_does_not_take_over_the_files_of_another(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_healthy()
    store = files(cluster)
    early = {name: (store / name).read_bytes() for name in ("streams.json", "streams-again.json")}
    await cluster.seed("FIRST", description="the lost entry")
    await cluster.seed("SECOND")
    fleet.kill("n1")
    for name, data in early.items():
        (store / name).write_bytes(data)
    segment = segment_with(store, b"the lost entry")
    segment.write_bytes(segment.read_bytes().replace(b"the lost entry", b"THE LOST ENTRY", 1))
    await cluster.start().wait_for_log("n1", "meta group lost its quorum and resumes")
    await cluster.seed("THIRD")
    # The byte after "order 2" can be any, so a block may have this text twice.
    assert [b"order 20" in path.read_bytes() for path in store.glob("quarantine/*/*.blk")] == [True, True]
    fleet.kill("n1")
    await cluster.start().check_serving("THIRD")


@pytest.mark.parametrize("jetstream", ["", "key: secret"], ids=["plain", "encrypted"])
async def test_running_node_writes_deleted_files_again(fleet, jetstream):
    cluster = await standalone_with_blocks(fleet, jetstream)
    await cluster.start(jetstream=jetstream).check_serving()
    store = files(cluster)
    names = [path.name for path in store.glob("*.json")] + ["manifest", "streams/1/state.0", "streams/1/state.1"]
    delete(store, "log", *names)
    for text in (*names, "damaged WAL segments have been replaced"):
        await cluster.wait_for_log("n1", text)
    await eventually(lambda: all((store / name).exists() for name in names), within_s=RECOVERY_S)
    await cluster.check_serving(count=21)
    fleet.kill("n1")
    await cluster.start(jetstream=jetstream).check_serving(count=22)
    assert "[ERR]" not in fleet["n1"].log_text() and "damaged" not in fleet["n1"].log_text()


async def test_running_replica_whose_directory_is_deleted_is_rebuilt(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.stop("n1")
    await cluster.start("n1").wait_healthy()
    delete(files(cluster), "streams")
    await cluster.wait_for_log("n1", "streams/1 is missing")
    await cluster.wait_healthy()
    fleet.kill("n2")
    await cluster.check_serving()


async def test_node_without_identity_and_wal_harms_no_peer_and_keeps_its_only_copy(fleet):
    cluster = JetStreamCluster(fleet).start("n1", more="server_tags: [first]").start("n2", "n3")
    await cluster.seed(num_replicas=3)
    await cluster.seed("ONLY", placement={"tags": ["first"]})
    await cluster.stop("n1")
    delete(files(cluster), *IDENTITY, "streams*.json", "log")
    await cluster.start("n1", more="server_tags: [first]").wait_healthy()
    await cluster.check_serving(at="n2")
    await cluster.check_serving("ONLY", at="n2")
    assert "node.json is missing" in fleet["n1"].log_text() and "suspended" not in fleet.logs()


async def test_copy_of_a_whole_store_raises_no_alarm(fleet):
    cluster = await standalone_with_blocks(fleet)
    shutil.move(cluster.store("n1"), fleet.folder / "original")
    shutil.copytree(fleet.folder / "original", cluster.store("n1"))
    await cluster.start().check_serving()
    log = fleet["n1"].log_text()
    assert not [word for word in ("missing", "damaged", "outdated", "[ERR]") if word in log], log


async def test_only_copy_without_checkpoints_is_quarantined_and_reported_once(fleet):
    cluster = await standalone_with_blocks(fleet)
    # A secure delete makes the WAL drop the stream's entries.
    await cluster.start().check_serving()
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=1)
    await eventually(lambda: not (files(cluster) / "erasing").exists(), within_s=RECOVERY_S)
    await cluster.stop("n1")
    delete(files(cluster), "streams/1/state.*")
    await wait_for_stream_recovery(cluster.start())
    assert any(b"order 20" in path.read_bytes() for path in files(cluster).glob("quarantine/1-*/*.blk"))
    fleet.kill("n1")
    await cluster.start().wait_healthy()
    assert RECOVERED not in fleet["n1"].log_text()


async def test_only_copy_is_saved_from_open_files_when_its_directory_is_deleted(fleet):
    cluster = await standalone_with_blocks(fleet)
    async with cluster.start().client() as js:
        assert "message" in await js.api("STREAM.MSG.GET.ORDERS", seq=7)
    delete(files(cluster), "streams")
    await cluster.wait_for_log("n1", "streams/1 is missing")
    await cluster.check_serving()
    await cluster.stop("n1")
    status, report = verify(cluster)
    assert (status, "21 messages" in report) == (0, True), report
