"""Encrypted stores detect changed files, and are rewritten after an upgrade or a change of key or cipher."""

import json
import os
import shutil
from contextlib import suppress

import pytest
import trio

from natsfleet.jetstream_node.storage.encryption import open_keys
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.files.atomic_write import read_checksummed, write_checksummed
from tests.durability.format_2_state import CHECKS, PLACES
from tests.durability.test_content import CRC32C_POLYNOMIAL, files_with
from tests.durability.test_formats import unpack
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import ACCOUNTS, RECOVERY_S, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.power_loss import PowerLossSimulator
from tests.kit.servers import ServerKind, expect_start_failure, find_natsfleet
from tests.kit.small_disks import fill, small_disk

KEY = "key: fixture"
NEW_KEY = "key: other, prev_key: fixture"
REWRITTEN = "JetStream has rewritten all files with the current encryption key"
AUTHENTICATED, UNAUTHENTICATED = b"nfaead01", b"nfsecret"
FIRST_CONTENT_AT = 116
"""The position of a stream file's content, after both copies of its header and the header of the first frame."""


def store_of(cluster, name="n1"):
    return cluster.store(name) / "jetstream"


def data_files(store):
    return [path for pattern in ("log/*", "streams/*/*") for path in store.glob(pattern) if path.is_file()]


def stored_keys(store, key, cipher="chachapoly"):
    options = JetStreamOptions(encryption_key=key, cipher=cipher)
    return open_keys(read_checksummed(str(store / "keys.json")), options, random_bytes=os.urandom)[0].keys


def assert_only_current_key(store, key, cipher="chachapoly"):
    """Check that a stopped node has one data key left, and that every file is authenticated under it."""
    (current,) = stored_keys(store, key, cipher)
    assert {path.read_bytes()[:16] for path in data_files(store)} == {AUTHENTICATED + current.id.to_bytes(8, "little")}
    assert json.loads(read_checksummed(str(store / "streams.json")))["key"] == current.id
    assert not files_with(store, b"order") and not files_with(store, b"ORDERS")


def xor_into(path, position, mask):
    data = bytearray(path.read_bytes())
    for at, byte in enumerate(mask, position):
        data[at] ^= byte
    path.write_bytes(data)


async def metric(server, name):
    lines = (await get(server, "/metrics")).text.splitlines()
    (line,) = (line for line in lines if line.startswith(f"natsfleet_jetstream_{name}" + " "))
    return float(line.split()[-1])


async def verify(cluster, key="fixture"):
    command = [find_natsfleet(), "store", "verify", cluster.store("n1")]
    result = await trio.run_process(command, env=os.environ | {"JS_KEY": key}, capture_stdout=True, check=False)
    return result.returncode, result.stdout.decode()


async def seeded(fleet, jetstream, count=1, **options):
    """Return a cluster that has finished any rewrite and holds 20 messages."""
    cluster = JetStreamCluster(fleet, count, **options).start(jetstream=jetstream)
    await cluster.seed(num_replicas=count, allow_direct=True)
    for name in cluster.names if "key" in jetstream else ():
        await cluster.wait_for_log(name, REWRITTEN)
    return cluster


async def payloads(cluster, seqs):
    await cluster.wait_healthy()
    async with cluster.client() as js:
        return [(await js.request("$JS.API.DIRECT.GET.ORDERS", b'{"seq":%d}' % seq)).payload for seq in seqs]


async def assert_intact(cluster):
    assert await payloads(cluster, range(1, 21)) == [b"order %d" % seq for seq in range(1, 21)]
    assert await metric(cluster.fleet["n1"], "authentication_failures_total") == 0


@pytest.mark.parametrize("cipher", ["chachapoly", "aes"])
async def test_change_that_keeps_the_checksum_is_detected(fleet, cipher):
    settings = f"{KEY}, cipher: {cipher}"
    cluster = await seeded(fleet, settings)
    await cluster.stop("n1")
    assert (await verify(cluster))[0] == 0
    (block,) = store_of(cluster).glob("streams/*/*.blk")
    # Both ciphers XOR a keystream into the data, so this changes the first payload and keeps its checksum valid.
    xor_into(block, FIRST_CONTENT_AT + 20 + 22 + len("ORDERS.new"), CRC32C_POLYNOMIAL)
    code, output = await verify(cluster)
    assert (code, "0.blk failed authentication" in output) == (1, True), output
    assert await payloads(cluster.start(jetstream=settings), [1]) == [b""]
    await cluster.wait_for_log("n1", "0.blk failed authentication")
    assert await metric(fleet["n1"], "authentication_failures_total") == 1


@pytest.mark.parametrize(("pattern", "position"), [("streams/*/*.blk", 150), ("log/*.log", 3 * 4096 + 30)])
async def test_changed_replica_is_restored(fleet, pattern, position):
    cluster = await seeded(fleet, KEY, count=3)
    await cluster.stop("n1")
    xor_into(min(store_of(cluster).glob(pattern)), position, b"\1")
    await cluster.start("n1", jetstream=KEY).wait_for_log("n1", "failed authentication")
    assert await metric(fleet["n1"], "authentication_failures_total") == 1
    await cluster.wait_for_log("n1", "repaired 0.blk of stream" if "blk" in pattern else "is damaged from offset")
    await cluster.wait_healthy()
    await cluster.check_serving()

    async def has_all_messages():
        (account,) = (await get(fleet["n1"], "/jsz?streams=1&acc=APP")).json()["account_details"]
        return [stream["state"]["messages"] for stream in account["stream_detail"]] == [21]

    await eventually(has_all_messages, within_s=RECOVERY_S)
    await cluster.stop("n1")
    _, output = await verify(cluster)
    assert "21 messages" in output and "DAMAGED APP" not in output, output


async def test_plaintext_and_changed_meta_state_are_rejected_after_the_rewrite(fleet):
    cluster = await seeded(fleet, "")
    await cluster.stop("n1")
    store = store_of(cluster)
    (block,) = store.glob("streams/*/*.blk")
    plain_block, plain_meta = block.read_bytes(), read_checksummed(str(store / "streams.json"))
    await cluster.start(jetstream=KEY).wait_for_log("n1", REWRITTEN)
    await cluster.stop("n1")
    block.write_bytes(plain_block)
    assert await payloads(cluster.start(jetstream=KEY), [1]) == [b""]
    await cluster.wait_for_log("n1", "0.blk failed authentication: its header")
    await cluster.stop("n1")
    for text in (read_checksummed(str(store / "streams.json"))[:-4] + '"}', plain_meta):
        for name in ("streams.json", "streams-again.json"):
            write_checksummed(str(store / name), text)
        config = "server_name: n1\n" + ACCOUNTS + fleet.jetstream("n1", KEY)
        code, log = expect_start_failure(ServerKind.NATSFLEET, config=config)
        assert (code, "the meta state failed authentication" in log) == (1, True), log


@pytest.mark.parametrize(("version", "name"), [(1, "encrypted"), (1, "plain"), (3, "plain")])
async def test_earlier_format_is_rewritten_when_it_opens(fleet, version, name):
    unpack(name, fleet.folder, version)
    cluster = JetStreamCluster(fleet, 1)
    store = store_of(cluster)
    assert bool(files_with(store, UNAUTHENTICATED)) == (name == "encrypted") and not files_with(store, AUTHENTICATED)
    await cluster.start(jetstream=KEY).check_serving(deleted=1)
    await cluster.wait_for_log("n1", REWRITTEN)
    assert await metric(fleet["n1"], "encryption_pending") == 0
    fleet.kill("n1")
    assert_only_current_key(store, "fixture")
    await cluster.start(jetstream=KEY).check_serving(count=21, deleted=1)
    async with cluster.client() as js:
        for check in CHECKS if version >= 2 else ():
            for place in PLACES:
                await check(js, place)
    assert await metric(fleet["n1"], "authentication_failures_total") == 0


@pytest.mark.parametrize("count", [1, 3])
async def test_new_store_is_authenticated_before_its_first_stream(fleet, count):
    cluster = JetStreamCluster(fleet, count).start(jetstream=KEY)
    for name in cluster.names:
        await cluster.wait_for_log(name, REWRITTEN)
        assert await metric(fleet[name], "encryption_pending") == 0
    fleet.kill("n1")
    await cluster.start("n1", jetstream=KEY).seed(num_replicas=count)
    assert await metric(fleet["n1"], "authentication_failures_total") == 0
    await cluster.stop("n1")
    assert_only_current_key(store_of(cluster), "fixture")


async def test_key_and_cipher_changes_leave_no_earlier_data(fleet):
    cluster = await seeded(fleet, "")
    earlier = set()
    for settings, key, cipher in (
        (KEY, "fixture", "chachapoly"),
        (f"{KEY}, cipher: aes", "fixture", "aes"),
        (f"{NEW_KEY}, cipher: aes", "other", "aes"),
    ):
        fleet.kill("n1")
        await cluster.start(jetstream=settings).wait_for_log("n1", REWRITTEN)
        await assert_intact(cluster)
        await cluster.stop("n1")
        assert_only_current_key(store_of(cluster), key, cipher)
        earlier.update(stored_keys(store_of(cluster), key, cipher))
    assert len(earlier) == 3
    assert (await verify(cluster, "other"))[0] == 0


async def test_power_loss_during_the_rewrite_loses_nothing(fleet):
    (fleet.folder / "n1").mkdir()
    power, streams = PowerLossSimulator(fleet.folder / "n1"), [f"S{number}" for number in range(40)]
    cluster = await seeded(fleet, "", options={"n1": {"more_environment": power.environment()}})
    async with cluster.client() as js:
        for stream in streams:
            await js.create_stream(stream, allow_direct=True)
            await js.publish(f"{stream}.a", stream.encode() * 50_000)
    await cluster.stop("n1")
    blocks = list(store_of(cluster).glob("streams/*/*.blk"))

    def rewritten():
        count = 0
        for block in blocks:
            with block.open("rb") as file:
                count += file.read(8) == AUTHENTICATED
        return count

    for settings, count in ((KEY, 1), (NEW_KEY, 15)):
        is_ahead = rewritten() >= count
        cluster.start(jetstream=settings)
        if is_ahead:  # The earlier run was killed late, so the count cannot show that this one has stored its key.
            await cluster.wait_listening()
        await eventually(lambda count=count: rewritten() >= count, within_s=RECOVERY_S)
        fleet.kill("n1")
        power.cut_power()
        print(f"{rewritten()} of {len(blocks)} blocks were rewritten")
    await cluster.start(jetstream="key: other").check_serving()

    async def is_done():
        return await metric(fleet["n1"], "encryption_pending") == 0

    await eventually(is_done, within_s=RECOVERY_S)
    async with cluster.client() as js:
        for stream in streams:
            assert (await js.request(f"$JS.API.DIRECT.GET.{stream}", b'{"seq":1}')).payload == stream.encode() * 50_000
    await assert_intact(cluster)
    await cluster.stop("n1")
    assert_only_current_key(store_of(cluster), "other")


async def test_rewrite_waits_for_disk_space(fleet):
    (fleet.folder / "n1").mkdir()
    with small_disk(fleet.folder / "n1", megabytes=64):
        try:
            cluster = await seeded(fleet, "max_file_store: 1GB")
            await cluster.stop("n1")
            filler = fill(fleet.folder / "n1")
            os.truncate(filler, filler.stat().st_size - (1 << 20))
            cluster.start(jetstream=f"max_file_store: 1GB, {KEY}")
            await cluster.wait_for_log("n1", "files cannot be rewritten with the current key")
            async with cluster.client() as js:
                await js.wait_for_messages("ORDERS", 20)
            assert await metric(fleet["n1"], "encryption_pending") == 1
            filler.unlink()
            await cluster.wait_for_log("n1", REWRITTEN)
            await assert_intact(cluster)
            await cluster.stop("n1")
            assert_only_current_key(store_of(cluster), "fixture")
        finally:
            print(fleet.logs())
            fleet.kill("n1")


async def test_quarantined_files_keep_their_key(fleet):
    cluster = await seeded(fleet, KEY)
    await cluster.stop("n1")
    store = store_of(cluster)
    (stream,) = store.glob("streams/*")
    shutil.copytree(stream, store / f"quarantine/{stream.name}-1")
    await cluster.start(jetstream=NEW_KEY).wait_for_log("n1", "keeps its earlier encryption keys")
    await cluster.stop("n1")
    command = [find_natsfleet(), "store", "verify", "--quarantined", cluster.store("n1")]
    result = await trio.run_process(command, env=os.environ | {"JS_KEY": "other"}, capture_stdout=True)
    assert b"20 messages" in result.stdout
    await cluster.start(jetstream="key: other").wait_for_log("n1", "keeps its earlier encryption keys")
    shutil.rmtree(store / "quarantine")
    await cluster.wait_for_log("n1", REWRITTEN)


async def test_secure_delete_changes_the_block_and_keeps_other_messages(fleet):
    cluster = await seeded(fleet, KEY)
    await cluster.stop("n1")
    (block,) = store_of(cluster).glob("streams/*/*.blk")
    before = block.read_bytes()
    await cluster.start(jetstream=KEY).wait_healthy()
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
    await eventually(lambda: block.read_bytes() != before, within_s=RECOVERY_S)
    assert await payloads(cluster.start(jetstream=KEY), [6, 7, 8]) == [b"order 6", b"", b"order 8"]


async def test_secure_delete_after_a_crash_overwrites_stale_records_and_keeps_other_messages(fleet):
    cluster = await seeded(fleet, KEY)
    async with cluster.client() as js:
        # An erasure ends with a checkpoint, which refers to the block that is still being written.
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
        await eventually(lambda: list(store_of(cluster).glob("streams/*/state.1")), within_s=RECOVERY_S)
        await js.publish("ORDERS.new", b"card number")
        await js.publish("ORDERS.new", b"x" * (300 << 10))
    (block,) = store_of(cluster).glob("streams/*/*.blk")
    await eventually(lambda: block.stat().st_size > 300 << 10)
    fleet.kill("n1")
    before = block.read_bytes()
    await cluster.start(jetstream=KEY).wait_healthy()
    async with cluster.client() as js:
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=21)
    await eventually(lambda: block.read_bytes() != before, within_s=RECOVERY_S)
    await cluster.stop("n1")
    assert (await verify(cluster))[0] == 0
    assert await payloads(cluster.start(jetstream=KEY), [20, 21, 22]) == [b"order 20", b"", b"x" * (300 << 10)]


async def test_power_loss_while_a_wal_segment_is_reused_is_not_taken_for_damage(fleet):
    (fleet.folder / "n1").mkdir()
    power = PowerLossSimulator(fleet.folder / "n1")
    environment = power.environment() | {"UNSYNCED_KILL_AFTER_RENAME_OF": ".spare"}
    cluster = await seeded(fleet, KEY, options={"n1": {"more_environment": environment}})
    async with cluster.client() as js:
        await js.create_stream("BUSY", max_msgs=1)

        async def has_reused_a_segment():
            with suppress(trio.BrokenResourceError):
                await js.client.send(b"PUB BUSY.a 500000\r\n%b\r\n" % bytes(500_000) * 2)
            return not fleet["n1"].is_running()

        await eventually(has_reused_a_segment, within_s=90)
    fleet.kill("n1")
    power.cut_power()
    await JetStreamCluster(fleet, 1).start(jetstream=KEY).check_serving()
    assert "damaged" not in fleet["n1"].log_text() and "is missing" not in fleet["n1"].log_text()
