"""Backups between natsfleet and every supported release of nats-server."""

import io

import msgspec
import pytest

from natsfleet.shared.backup.archive import END, MAGIC, encode_entry
from natsfleet.shared.backup.reader import BATCH_BYTES, JOINED_BATCH_BYTES, StreamBounds, open_backup, split_batches
from natsfleet.shared.backup.requests import Fragment
from natsfleet.shared.engine.native import S2Session
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.tools import Tool
from tests.operations.samples import RELEASES, STREAMS, check_samples_usable, contents, fill_samples, start_release, url


async def copy_by_backup(nats, source, target, streams=STREAMS):
    for stream in streams:
        await nats.run("-s", url(source), "stream", "backup", stream, stream, "--no-progress")
        await nats.run("-s", url(target), "stream", "restore", stream, "--no-progress")


@pytest.mark.parametrize(("size", "expected_bytes"), [(500, BATCH_BYTES), (5000, JOINED_BATCH_BYTES)])
def test_only_large_messages_are_joined_into_larger_batches(size, expected_bytes):
    entries = b"".join(encode_entry("a", bytes(size), seq=seq) for seq in range(1, (7 << 20) // size))
    batches = [batch.entries for batch in split_batches([entries, END], joins_large=True)]
    assert b"".join(batches) == entries
    assert expected_bytes - size < len(batches[0]) <= expected_bytes


@pytest.mark.parametrize("release", RELEASES)
async def test_nats_server_backup_is_restored_exactly(originals, fleet, release, tmp_path):
    source, cluster = start_release(originals, release), JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with jetstream_client(source) as old, cluster.client() as new:
        await fill_samples(old)
        await copy_by_backup(Tool("nats", home=tmp_path), source, fleet["n1"])
        assert await contents(new) == await contents(old, recount=True)
        await check_samples_usable(new)


async def test_nats_server_restores_our_backup(originals, fleet, tmp_path):
    target, cluster = start_release(originals, "2.15"), JetStreamCluster(fleet, 1).start()
    async with jetstream_client(target) as theirs, cluster.client() as ours:
        await fill_samples(ours)
        await copy_by_backup(Tool("nats", home=tmp_path), fleet["n1"], target, STREAMS[:6])
        assert await contents(theirs, STREAMS[:6]) == await contents(ours, STREAMS[:6])


@pytest.mark.parametrize("release", ["2.14", "2.15"])
async def test_truncated_or_oversized_backup_leaves_no_stream(originals, fleet, release, tmp_path):
    source, nats = start_release(originals, release), Tool("nats", home=tmp_path)
    cluster = JetStreamCluster(fleet, 1).start(jetstream="max_file_store: 4MB")
    async with jetstream_client(source) as old, cluster.client() as new:
        await fill_samples(old)
        for stream in ("JOBS", "ORDERS"):
            await nats.run("-s", url(source), "stream", "backup", stream, stream)
        [archive] = (tmp_path / "JOBS").glob("*.s2")
        plain = S2Session("s2_fast").receive(archive.read_bytes())
        for length in range(0, len(plain), 64):
            cut = S2Session("s2_fast").compress(plain[:length])
            with pytest.raises(ValueError, match=r"EOF|truncated"):
                list(split_batches(open_backup(io.BytesIO(cut), StreamBounds()).data))
        archive.write_bytes(cut)
        for stream, cause in (("JOBS", "unexpected EOF"), ("ORDERS", "insufficient storage resources available")):
            assert cause in (await nats.run("-s", url(fleet["n1"]), "stream", "restore", stream, fails=True)).text
        assert (await new.api("STREAM.NAMES"))["total"] == 0


async def test_message_far_above_max_payload_is_rejected(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    async with cluster.client() as js:
        subject = (await js.api("STREAM.RESTORE.S", config={"name": "S", "num_replicas": 3}, state={}))[
            "deliver_subject"
        ]
        await js.request(
            subject, S2Session("s2_fast").compress(MAGIC + encode_entry("s", bytes(10 << 20), seq=1) + END)
        )
        assert b"raise max_payload" in (await js.request(subject)).payload
        await js.create_stream("S", metadata={STAGED_KEY: ""})
        fragment = msgspec.msgpack.encode(Fragment(0, 70 << 20, b""))
        assert b"raise max_payload" in (await js.request("$JS.API.STREAM.IMPORT.S", fragment)).payload
    await cluster.check_serving()
