"""Stores in released formats open without loss. Unknown formats are rejected and left unmodified."""

import json
import subprocess
from itertools import product

import pytest
import trio

from services.shared.files.atomic_write import read_checksummed
from services.shared.telemetry.release import STORE_FORMAT_MAX
from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.durability.format_2_state import CHECKS, PLACES
from tests.durability.format_5_state import check_order
from tests.durability.format_6_state import check_message_ids
from tests.durability.format_7_state import check_full_bucket
from tests.durability.format_8_state import check_gap, check_relaxed_stream
from tests.durability.format_9_state import check_replacements
from tests.durability.format_10_state import check_interest
from tests.durability.format_11_state import check_purge, has_purge
from tests.durability.format_12_state import check_burst
from tests.durability.idle_streams import IDLE_STREAMS
from tests.durability.write_stores import LARGE_PAYLOADS, STORES, archive_path, stores
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.key_order import ORDER_KEY, create_ordered, take_available
from tests.kit.power_loss import PowerLossSimulator
from tests.kit.servers import ServerKind, expect_start_failure, running_server
from tests.kit.tools import Tool


def unpack(name, folder, version=1):
    subprocess.run(["tar", "-xf", archive_path(version), "-C", folder, "--strip-components=1", name], check=True)


async def check_format_2_state(cluster):
    """Most of these checks wait a second for a timer. Each has its own streams, so they run side by side."""

    async def run(check, place):
        async with cluster.client() as js:
            await check(js, place)

    async with trio.open_nursery() as nursery:
        for check, place in product(CHECKS, PLACES):
            nursery.start_soon(run, check, place)


async def check_orders(js):
    """Every sample has this stream. Its last message, an ack and a deletion were only in the WAL."""
    await js.wait_for_messages("ORDERS", 20)
    await js.pull("ORDERS", "worker", 19)
    expected = [*(b"order %d" % number for number in range(3, 21)), b"after 20"]
    assert [(await js.next_delivery()).payload for _ in expected] == expected
    assert (await js.publish("ORDERS.new"))["seq"] == 22


async def test_finalized_cluster_with_idle_streams_opens(fleet):
    unpack("cluster", fleet.folder, IDLE_STREAMS)
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await check_orders(js)


@pytest.mark.parametrize(
    ("version", "name"), [(version, name) for version in range(1, STORE_FORMAT_MAX + 1) for name in stores(version)]
)
async def test_store_opens(fleet, version, name):
    unpack(name, fleet.folder, version)
    count, jetstream = stores(version)[name]
    cluster = JetStreamCluster(fleet, count).start(jetstream=jetstream)
    if has_purge(version, jetstream):
        await check_purge(cluster)
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await check_orders(js)
        if version >= 2:
            await check_format_2_state(cluster)
        for place in PLACES if version >= 5 else ():
            await check_order(js, place)
        if version >= 6 and not jetstream:
            await check_message_ids(js)
        if version >= 7:
            await check_full_bucket(js)
        if version >= 8:
            await check_relaxed_stream(js)
        if version >= 12:
            await check_burst(js)
        if version >= 10:
            await check_interest(js)
        if version >= 9:
            await check_replacements(js, fleet["n1"])
        if version >= 8 and not jetstream:
            await check_gap(js)
        if version >= 4 and not jetstream:
            await js.create_consumer("LARGE", "reader")
            await js.pull("LARGE", "reader", len(LARGE_PAYLOADS))
            assert [(await js.next_delivery()).payload for _ in LARGE_PAYLOADS] == LARGE_PAYLOADS
    assert "quarantine" not in fleet.logs() and "failed authentication" not in fleet.logs()
    assert ".pages" not in fleet.logs()


@pytest.mark.parametrize("name", ["plain", "cluster"])
async def test_format_2_features_wait_for_finalize(fleet, name):
    unpack(name, fleet.folder)
    cluster = JetStreamCluster(fleet, STORES[name][0]).start()
    await cluster.wait_healthy()
    await cluster.wait_for_log("n1", "JetStream uses stored format 1")
    timers = {"name": "TIMERS", "allow_msg_schedules": True}
    async with cluster.client() as js:
        error = await js.expect_api_error("STREAM.CREATE.TIMERS", 10185, **timers)
    assert "finalize the upgrade with `natsfleet admin finalize" in error and "auto_finalize" in error
    await cluster.stop(*cluster.names)

    def stored_version():
        return json.loads(read_checksummed(str(cluster.store("n1") / "jetstream/streams.json")))["version"]

    assert stored_version() == 1
    await cluster.start(more="fleet { auto_finalize: true }").wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready(**timers)
    await eventually(lambda: stored_version() == STORE_FORMAT_MAX)
    await cluster.check_serving(count=20, deleted=1)
    for node in cluster.names:
        fleet.kill(node)
    await cluster.start().check_serving(count=21, deleted=1)
    assert stored_version() == STORE_FORMAT_MAX


async def test_key_order_waits_for_format_5(fleet, tmp_path):
    config = f'jetstream {{ store_dir: "{tmp_path}/origin" }}'
    async with running_server(ServerKind.NATSFLEET, config=config) as origin, jetstream_client(origin) as js:
        await create_ordered(js, "xx")
        snapshot = await take_snapshot(js, "S")
    unpack("plain", fleet.folder, 4)
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_healthy()
    refusal = "stored format 5 is required for consumers that are ordered by key, but format 4 is in use; finalize"
    async with cluster.client() as js:
        request = {"stream_name": "ORDERS", "config": {"ack_policy": "explicit", "metadata": {ORDER_KEY: "subject"}}}
        assert refusal in await js.expect_api_error("CONSUMER.CREATE.ORDERS.C", 10185, **request)
        assert refusal in (await restore(js, snapshot.archive, snapshot))["error"]["description"]
    await cluster.stop("n1")
    await cluster.start(more="fleet { auto_finalize: true }").wait_healthy()
    async with cluster.client() as js:
        await eventually(lambda: js.try_api("CONSUMER.CREATE.ORDERS.C", **request))
        assert list(await take_available(js, "ORDERS")) == [1]


async def test_sync_intervals_wait_for_format_8(fleet):
    """Until then, a stream that asks for asynchronous writes is synced before each acknowledgement."""
    unpack("plain", fleet.folder, 7)
    cluster = JetStreamCluster(fleet, 1)
    cluster.power["n1"] = PowerLossSimulator(cluster.store("n1"))
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        relaxed = {"name": "S", "metadata": {"natsfleet.sync_interval": "1s"}}
        assert "stored format 8 is required" in await js.expect_api_error("STREAM.CREATE.S", 10185, **relaxed)
        await js.create_stream("ASYNC", persist_mode="async")
        for seq in range(1, 51):
            assert (await js.publish("ASYNC.a"))["seq"] == seq
        await cluster.kill("n1")
    cluster.power["n1"].cut_power()
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        assert (await js.state("ASYNC"))["messages"] == 50


async def test_durable_sourcing_consumer_allows_a_rollback(fleet):
    """Earlier releases ask for these values on every reconnect, and cannot update a consumer that has others."""
    unpack("cluster", fleet.folder)
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("JOBS", retention="workqueue", num_replicas=3)
        await js.create_stream("COPY", sources=[{"name": "JOBS", "opt_start_seq": 1}])
        await js.publish("JOBS.new")
        await js.wait_for_messages("COPY", 1)
        [consumer] = (await js.api("CONSUMER.LIST.JOBS"))["consumers"]
    immutable = [consumer["config"].get(key) for key in ("mem_storage", "deliver_policy", "opt_start_seq")]
    assert immutable == [True, "all", None]


async def test_format_1_resolver_directory_authenticates_users(fleet):
    unpack("resolver", fleet.folder)
    fleet.start("n1", (fleet.folder / "nats.conf").read_text().replace("@STORE@", str(fleet.folder)))
    nats = Tool(
        "nats", home=fleet.folder, base_args=["-s", f"127.0.0.1:{fleet['n1'].client_port}", "--creds", "app.creds"]
    )
    assert "Published" in (await nats.run("publish", "a", "b")).text


def test_unknown_wal_version_fails_startup_without_changes(fleet):
    unpack("plain", fleet.folder)
    paths = [path for path in fleet.folder.glob("n1/jetstream/*/**/*") if path.is_file()]
    for path in paths:
        path.write_bytes(path.read_bytes().replace(b"nfwal 01", b"nfwal 02"))
    before = [hash(path.read_bytes()) for path in paths]
    code, log = expect_start_failure(
        ServerKind.NATSFLEET, config="server_name: n1\n" + ACCOUNTS + fleet.jetstream("n1")
    )
    assert (code, "has format version 02" in log) == (1, True), log
    assert [hash(path.read_bytes()) for path in paths] == before


async def test_nats_server_store_is_rejected(fleet):
    fleet.kind = ServerKind.NATS_SERVER
    await JetStreamCluster(fleet, 1).start().seed()
    fleet.kill("n1")
    code, log = expect_start_failure(ServerKind.NATSFLEET, config=fleet.jetstream("n1"))
    assert (code, "1 stream in nats-server's format" in log) == (1, True), log
