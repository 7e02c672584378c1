"""Backups between natsfleet and every supported release of nats-server."""

import io

import msgspec
import pytest

from services.jetstream_node.api.import_call import Fragment
from services.jetstream_node.backup.archive import END, MAGIC, entry
from services.jetstream_node.backup.reader import StreamBounds, batches, open_backup
from services.jetstream_node.streams.staging import STAGED_KEY
from services.shared.engine.layers import S2Session
from tests.durability.operated import Operated
from tests.kit.jetstream import asker_at
from tests.kit.tools import Tool
from tests.operations.samples import RELEASES, STREAMS, check_samples_go_on, contents, fill_samples, start_release, url


async def copy_by_backup(nats, source, target, streams=STREAMS):
    for stream in streams:
        await nats.run("-s", url(source), "stream", "backup", stream, stream, "--no-progress")
        await nats.run("-s", url(target), "stream", "restore", stream, "--no-progress")


@pytest.mark.parametrize("release", RELEASES)
async def test_backups_of_nats_server_are_restored_exactly(originals, fleet, release, tmp_path):
    source, cluster = start_release(originals, release), Operated(fleet).start()
    await cluster.healthy()
    async with asker_at(source) as old, cluster.asker() as new:
        await fill_samples(old)
        await copy_by_backup(Tool("nats", home=tmp_path), source, fleet["n1"])
        assert await contents(new) == await contents(old)
        await check_samples_go_on(new)


async def test_nats_server_restores_our_backups_with_their_pending_messages(originals, fleet, tmp_path):
    target, cluster = start_release(originals, "2.15"), Operated(fleet, 1).start()
    async with asker_at(target) as theirs, cluster.asker() as ours:
        await fill_samples(ours)
        await copy_by_backup(Tool("nats", home=tmp_path), fleet["n1"], target, STREAMS[:6])
        assert await contents(theirs, STREAMS[:6]) == await contents(ours, STREAMS[:6])


@pytest.mark.parametrize("release", ["2.14", "2.15"])
async def test_truncated_or_oversized_backup_is_refused_and_leaves_no_stream(originals, fleet, release, tmp_path):
    source, nats = start_release(originals, release), Tool("nats", home=tmp_path)
    cluster = Operated(fleet, 1).start(jetstream="max_file_store: 4MB")
    async with asker_at(source) as old, cluster.asker() as new:
        await fill_samples(old)
        for stream in ("JOBS", "ORDERS"):
            await nats.run("-s", url(source), "stream", "backup", stream, stream)
        [archive] = (tmp_path / "JOBS").glob("*.s2")
        plain = S2Session("s2_fast").receive(archive.read_bytes())
        for length in range(0, len(plain), 64):
            cut = S2Session("s2_fast").pack(plain[:length])
            with pytest.raises(ValueError, match=r"EOF|truncated"):
                list(batches(open_backup(io.BytesIO(cut), StreamBounds()).data))
        archive.write_bytes(cut)
        for stream, cause in (("JOBS", "unexpected EOF"), ("ORDERS", "insufficient resources")):
            assert cause in (await nats.run("-s", url(fleet["n1"]), "stream", "restore", stream, fails=True)).text
        assert (await new.api("STREAM.NAMES"))["total"] == 0


async def test_message_far_above_max_payload_is_refused(fleet):
    cluster = Operated(fleet).start()
    await cluster.seed(num_replicas=3)
    async with cluster.asker() as js:
        subject = (await js.api("STREAM.RESTORE.S", config={"name": "S", "num_replicas": 3}, state={}))[
            "deliver_subject"
        ]
        await js.ask(subject, S2Session("s2_fast").pack(MAGIC + entry("s", bytes(10 << 20), seq=1) + END))
        assert b"raise max_payload" in (await js.ask(subject)).payload
        await js.stream("S", metadata={STAGED_KEY: ""})
        fragment = msgspec.msgpack.encode(Fragment(0, 70 << 20, b""))
        assert b"raise max_payload" in (await js.ask("$JS.API.STREAM.IMPORT.S", fragment)).payload
    await cluster.serves()
