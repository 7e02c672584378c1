"""Runs each procedure in docs/howto/disaster-recovery.md with the commands on that page."""

import os
import shutil
from pathlib import Path

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import try_publish
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.servers import REPOSITORY, find_natsfleet
from tests.kit.small_disks import fill, small_disk
from tests.kit.tools import find_tool

PAGE = (REPOSITORY / "docs/howto/disaster-recovery.md").read_text()


async def run_procedure(section, cluster, node="n1", **variables):
    script = PAGE.split(f"## {section}\n")[1].split("```sh\n")[1].split("```")[0]
    path = f"{Path(find_tool('nats')).parent}:{Path(find_natsfleet()).parent}:{os.environ['PATH']}"
    variables |= {"PATH": path, "HOME": str(cluster.fleet.folder), "STORE": str(cluster.store(node))}
    if node in cluster.fleet.servers:
        server = cluster.fleet[node]
        variables["MONITOR"] = f"http://127.0.0.1:{server.monitor_port}"
        variables["NATS_URL"] = f"nats://127.0.0.1:{server.client_port}"
        variables["SYSTEM_URL"] = f"nats://sys:sys@127.0.0.1:{server.client_port}"
    result = await trio.run_process(
        ["sh", "-ec", f"exec 2>&1\n{script}"], env=variables, cwd=cluster.fleet.folder, capture_stdout=True, check=False
    )
    assert result.returncode == 0, result.stdout.decode()
    return result.stdout.decode()


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


async def test_rolling_disk_replacement_loses_nothing(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.seed("PAIR", num_replicas=2)
    for name in cluster.names:
        cluster.wipe(name)
        await run_procedure("Replace a disk", cluster.start(name), name)
    await cluster.check_serving()
    await cluster.check_serving("PAIR")


async def test_wiped_majority_recovers_from_survivor(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    async with cluster.client() as watcher:
        await watcher.client.subscribe("$JS.EVENT.ADVISORY.STREAM.RECOVERED.*")
        cluster.wipe("n2", "n3")
        await cluster.start("n2", "n3").check_serving(at="n3")
        assert (await watcher.client.expect_message()).json()["stream"] == "ORDERS"
    # A wiped node may catch up before the survivor steps down. Either copy is then the best one and reports the recovery.
    for group in ("'APP > ORDERS'", "meta group"):
        report = f"{group} lost its quorum and resumes from the best remaining copy"
        await eventually(lambda report=report: any(report in fleet[name].log_text() for name in cluster.names))
    lines = [line for name in cluster.names for line in (await get(fleet[name], "/metrics")).text.splitlines()]
    assert (
        sum(float(line.split()[-1]) for line in lines if line.startswith("natsfleet_jetstream_recoveries_total")) >= 2
    )


async def test_node_restored_from_old_copy_catches_up(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.stop("n3")
    shutil.copytree(cluster.store("n3"), fleet.folder / "copy")
    await cluster.start("n3").wait_healthy()
    await cluster.check_serving()
    cluster.wipe("n3")
    shutil.copytree(fleet.folder / "copy", cluster.store("n3"), dirs_exist_ok=True)
    await run_procedure("Restore a node from an old copy", cluster, "n3")
    await cluster.start("n3").wait_healthy()
    await cluster.wait_for_log("n3", "the store is a copy")
    assert (await get(fleet["n3"], "/jsz")).json()["messages"] == 21
    fleet.kill("n2")
    await cluster.check_serving(count=21)


async def test_last_node_resumes_only_after_rescue(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    assert "leader is known" in await run_procedure("Rescue the meta group", cluster)
    async with cluster.client() as watcher:
        await watcher.client.subscribe("$JS.EVENT.ADVISORY.STREAM.QUORUM_LOST.*")
        cluster.wipe("n2", "n3")
        await cluster.wait_for_log("n1", "'APP > ORDERS' has NO quorum")
        assert (await watcher.client.expect_message()).json()["stream"] == "ORDERS"
    probes = {"": 503, "?js-meta-only=true": 503, "?js-server-only=true": 200, "?js-enabled-only=true": 200}
    assert {query: (await get(fleet["n1"], f"/healthz{query}")).status for query in probes} == probes
    assert "new_quorum" in await run_procedure("Rescue the meta group", cluster)

    async def names_the_stream():
        error = (await get(fleet["n1"], "/healthz")).json()["error"]
        return error == "JetStream stream 'APP > ORDERS' is not current: it has no leader"

    await eventually(names_the_stream, within_s=RECOVERY_S)
    async with cluster.client(user="sys") as system:
        for name in ("n2", "n3"):
            assert "'APP > ORDERS'" in await system.expect_api_error("SERVER.REMOVE", 10075, peer=name)
    for name in ("n2", "n3"):
        assert '"success":true' in await run_procedure("Give up the messages of a dead node", cluster, DEAD_NODE=name)
    await cluster.check_serving()
    await cluster.wait_healthy()
    for name in ("n2", "n3"):
        await cluster.start(name).wait_healthy()
        assert (await get(fleet[name], "/jsz")).json()["messages"] == 21


@pytest.mark.parametrize("key", ["", "secret"])
async def test_export_restores_messages_and_consumer_backlog(fleet, key):
    cluster = JetStreamCluster(fleet, 1).start(jetstream=f"key: {key}" if key else "")
    await cluster.seed()
    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "worker", deliver_policy="new")
        for payload in (b"done", b"waiting"):
            await js.publish("ORDERS.new", payload)
        await js.pull("ORDERS", "worker")
        await js.ack(await js.next_delivery())
    fleet.kill("n1")
    before = contents(cluster.store("n1"))
    assert "APP > ORDERS: 22 messages" in await run_procedure(
        "Export the streams of a stopped node", cluster, JS_KEY=key
    )
    assert contents(cluster.store("n1")) == before
    cluster.wipe("n1")
    await run_procedure("Restore an exported stream", cluster.start())
    await cluster.check_serving(count=22)
    async with cluster.client() as js:
        await js.pull("ORDERS", "worker")
        assert (await js.next_delivery()).payload == b"waiting"


async def test_verify_reports_corrupt_stream(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.seed()
    await cluster.stop("n1")
    for path, data in contents(cluster.store("n1") / "jetstream/streams").items():
        path.write_bytes(data.replace(b"order 7", b"order X"))
    with pytest.raises(AssertionError, match="DAMAGED APP > ORDERS"):
        await run_procedure("Export the streams of a stopped node", cluster)


async def test_standalone_node_joins_and_leaves_cluster(fleet):
    cluster = JetStreamCluster(fleet).start("n1", clustered=False)
    await cluster.seed()
    await cluster.stop("n1")
    await cluster.start("n2", "n3").wait_healthy()
    await cluster.start("n1").check_serving(at="n3")
    await cluster.wait_healthy()
    await cluster.stop(*cluster.names)
    await cluster.start("n1", clustered=False).check_serving(count=21)


async def test_conflicting_meta_groups_suspend_jetstream(fleet):
    cluster = JetStreamCluster(fleet).start("n1", clustered=False)
    await cluster.seed()
    await cluster.stop("n1")
    await cluster.start("n2", "n3").seed("OTHER", at="n2")
    cluster.start("n1")
    for name in cluster.names:
        await cluster.wait_for_log(name, "JetStream is suspended")
        assert (await get(fleet[name], "/healthz")).status == 503
    await cluster.stop("n1")
    await run_procedure("Export the streams of a stopped node", cluster)
    cluster.wipe("n1")
    await cluster.start("n1").wait_healthy()
    await run_procedure("Restore an exported stream", cluster)
    await cluster.check_serving()
    await cluster.check_serving("OTHER")


async def test_full_disk_can_be_purged_after_crash(fleet):
    cluster = JetStreamCluster(fleet, 1)
    cluster.store("n1").mkdir()
    with small_disk(cluster.store("n1"), megabytes=64) as disk:
        try:
            await cluster.start(jetstream="max_file_store: 1GB").seed()
            async with cluster.client() as js:
                while "error" not in (ack := await js.publish("ORDERS.big", bytes(64 << 10))):
                    pass
                assert ack["error"]["err_code"] == 10077
                assert (await js.state("ORDERS"))["bytes"] > 32 << 20
            fleet.kill("n1")
            fill(disk)
            await run_procedure("Free a full disk", cluster.start())
            async with cluster.client() as js:
                await js.wait_for_messages("ORDERS", 10)
                await eventually(lambda: try_publish(js, "ORDERS.new", "room again"), within_s=RECOVERY_S)
        finally:
            print(fleet.logs())
            fleet.kill("n1")
