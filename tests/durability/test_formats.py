"""Stores in released formats open without loss. Unknown formats are rejected and left unmodified."""

import subprocess
from itertools import product

import pytest
import trio

from tests.durability.format_2_state import CHECKS, PLACES
from tests.durability.format_5_state import check_order
from tests.durability.format_6_state import check_message_ids
from tests.durability.format_7_state import check_full_bucket
from tests.durability.format_8_state import check_gap, check_relaxed_stream
from tests.durability.format_9_state import check_replacements
from tests.durability.format_10_state import check_interest
from tests.durability.format_11_state import check_purge, has_purge
from tests.durability.format_12_state import check_burst
from tests.durability.write_stores import LARGE_PAYLOADS, SAMPLES, archive_path, stores
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.servers import ServerKind, expect_start_failure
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


async def check_contents(cluster, version, jetstream):
    """Check all that `write_streams` has left in a sample, apart from the purge."""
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
            await check_replacements(js, cluster.fleet["n1"])
        if version >= 8 and not jetstream:
            await check_gap(js)
        if version >= 4 and not jetstream:
            await js.create_consumer("LARGE", "reader")
            await js.pull("LARGE", "reader", len(LARGE_PAYLOADS))
            assert [(await js.next_delivery()).payload for _ in LARGE_PAYLOADS] == LARGE_PAYLOADS
    logs = cluster.fleet.logs()
    assert "quarantine" not in logs and "failed authentication" not in logs and ".pages" not in logs


@pytest.mark.parametrize(("version", "name"), SAMPLES)
async def test_store_opens(fleet, version, name):
    unpack(name, fleet.folder, version)
    count, jetstream = stores(version)[name]
    cluster = JetStreamCluster(fleet, count).start(jetstream=jetstream)
    if has_purge(version, jetstream):
        await check_purge(cluster)
    await check_contents(cluster, version, jetstream)
    for node in cluster.names:
        assert (f"converted its store from format {version} to" in fleet[node].log_text()) == (version < 12)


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
