"""`natsfleet migrate` from running nats-servers."""

import itertools
import os
import signal
from collections import Counter

import msgspec
import pytest
import trio

from services.jetstream_node.api.import_handler import Fragment, ImportBatch
from services.jetstream_node.backup.archive import encode_entry
from services.jetstream_node.schema.metadata_keys import STAGED_KEY
from tests.durability.operated import OperatedCluster, try_request
from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool
from tests.operations.samples import (
    HOUR_NS,
    RELEASES,
    STREAMS,
    check_samples_usable,
    contents,
    fetch,
    fill_samples,
    sequences,
    start_release,
    url,
)


def migration(source, target, home):
    return Tool(find_natsfleet(), home=home, base_args=["migrate", "--from", url(source), "--to", url(target, "app")])


@pytest.fixture
async def pair(originals, fleet, tmp_path):
    """Yield a client of a source with one stream, a client of an empty target, and the migrate command."""
    source, target = start_release(originals, "2.15"), OperatedCluster(fleet, 1).start()
    async with jetstream_client(source) as old, target.client() as new:
        await old.create_stream("S", subjects=["s"])
        await old.create_consumer("S", "worker", ack_wait=HOUR_NS)
        await old.publish("s")
        yield old, new, migration(source, fleet["n1"], tmp_path)


async def test_unknown_natsfleet_keys_are_copied_with_a_warning(pair):
    old, new, migrate = pair
    await old.create_stream("T", metadata={"natsfleet.owner": "shop"})
    await old.create_consumer("T", "C", metadata={"natsfleet.team": "red"})
    output = (await migrate.run("--ack-wait=0")).text
    assert 'the metadata key "natsfleet.owner" of stream T is copied, but has no effect' in output
    assert 'the metadata key "natsfleet.team" of consumer T > C is copied, but has no effect' in output
    assert (await new.api("STREAM.INFO.T"))["config"]["metadata"]["natsfleet.owner"] == "shop"
    assert (await new.api("CONSUMER.INFO.T.C"))["config"]["metadata"]["natsfleet.team"] == "red"


@pytest.mark.parametrize("release", RELEASES)
async def test_all_stream_types_migrate_with_consumers(originals, fleet, release, tmp_path):
    source, cluster = start_release(originals, release), OperatedCluster(fleet).start()
    await cluster.wait_healthy()
    migrate = migration(source, fleet["n1"], tmp_path)
    async with jetstream_client(source) as old, cluster.client() as new:
        await fill_samples(old)
        await old.create_stream(
            "CACHE", subjects=["cache"], storage="memory", max_msgs=2, republish={"src": "cache", "dest": "seen"}
        )
        await old.publish("cache")
        await old.publish("cache")
        await migrate.run("--copy-only", "--replicas=3")
        assert b"503" in (await new.request("orders.1")).header
        await old.api("STREAM.MSG.DELETE.CACHE", seq=2)
        await old.publish("cache")
        await old.publish("$KV.settings.3")
        expected = await contents(old, (*STREAMS, "CACHE"), recount=True)

        assert "Migrated and verified 10" in (await migrate.run("--replicas=3", "--ack-wait=0")).text
        assert await contents(new, expected) == await contents(old, expected, recount=True) == expected
        assert b"503" in (await old.request("orders.1")).header
        await check_samples_usable(new)


async def test_twenty_streams_move_under_writes_and_after_a_kill(originals, fleet, tmp_path):
    source, target = OperatedCluster(originals).start(), OperatedCluster(fleet).start()
    await source.wait_healthy()
    await target.wait_healthy()
    streams, count = [f"S{number}" for number in range(20)], 3300 if is_long_run() else 100
    acked, consumed = dict.fromkeys(streams, count), Counter()

    async def publish_and_consume(publisher, js):
        for stream in itertools.cycle(streams):
            ack = await try_request(publisher, f"{stream}.live", os.urandom(1024))
            if ack and ack.payload:
                acked[stream] = ack.json()["seq"]
            elif ack:
                return
            await js.pull(stream, "worker", {"batch": 1, "expires": 200_000_000})
            with trio.move_on_after(8):
                if (message := await js.client.expect_message()).reply:
                    await js.ack(message)
                    consumed[stream] += 1

    async with source.client() as old, source.client() as worker, target.client() as new:
        for stream in streams:
            await old.create_stream_when_ready(stream, num_replicas=3)
            await old.create_consumer(stream, "worker")
            await old.wait_for_stream_interest(f"{stream}.bulk")
            await old.wait_for_consumer_interest(stream, "worker")
            for _ in range(count // 100):
                for _ in range(99):
                    await old.send(f"{stream}.bulk", os.urandom(16384))
                await old.publish(f"{stream}.bulk", os.urandom(16384))
        migrate = migration(originals["n1"], fleet["n1"], tmp_path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish_and_consume, old, worker)
            async with migrate.running() as killed:
                await eventually(lambda: "[3/20]" in killed.text(), within_s=120)
            print(output := (await migrate.run(within_s=900)).text)
        assert output.count("messages equal, sha256") == 20 and "warning" not in output
        for stream in streams:
            stored = (await new.state(stream))["messages"]
            assert stored == (await old.state(stream))["messages"] >= acked[stream] > count
            assert sequences(await fetch(new, stream, "worker", 1)) == [consumed[stream] + 1]


@pytest.mark.parametrize("ending", ["resume", "abort", "interrupt"])
async def test_interrupted_cutover_is_finished_or_undone(pair, ending):
    old, new, migrate = pair
    await fetch(old, "S", "worker", 1)

    async def is_paused(js=old):
        return (await js.api("CONSUMER.INFO.S.worker")).get("paused")

    async with migrate.running("--ack-wait=60") as running:
        await eventually(is_paused, within_s=30)
        assert "another command" in (await migrate.run(fails=True)).text
        if ending == "interrupt":
            running.process.send_signal(signal.SIGINT)
            await eventually(lambda: running.process.poll() == 130)
    if ending == "resume":
        await migrate.run("--ack-wait=0")
        assert "too late" in (await migrate.run("--abort", fails=True)).text
    elif ending == "abort":
        await migrate.run("--abort")
        assert (await new.api("STREAM.NAMES"))["total"] == 0
    serving = new if ending == "resume" else old
    assert (await serving.publish("s"))["seq"] == 2 and not await is_paused(serving)


async def import_message(js, seq, subject="s"):
    batch = msgspec.msgpack.encode(ImportBatch(encode_entry(subject, b"forged", seq=seq, time_ns=1)))
    return (await js.request("$JS.API.STREAM.IMPORT.S", msgspec.msgpack.encode(Fragment(0, len(batch), batch)))).json()


async def test_verification_detects_differing_message(pair):
    old, new, migrate = pair
    await migrate.run("--copy-only")
    assert "invalid import" in (await new.request("$JS.API.STREAM.IMPORT.S", b"{}")).json()["error"]["description"]
    for seq, subject in ((2, "s 1\r\nPING"), (2, "s" * 70_000), (2**64 - 1, "s")):
        assert "invalid subject or sequence" in (await import_message(new, seq, subject))["error"]["description"]
    assert (await import_message(new, 2))["last_seq"] == (await old.publish("s"))["seq"]
    assert "the hashes differ" in (await migrate.run(fails=True)).text


async def test_invalid_usage_fails_before_source_changes(pair, originals, fleet):
    old, new, migrate = pair
    await new.create_stream("S", subjects=["s"])
    for flags, cause in (
        ([], "another stream named S"),
        (["--stream=MISSING"], "stream not found"),
        (["--to", url(originals["old"])], "must be a natsfleet server"),
        (["--to", url(fleet["n1"], "stranger")], "Authorization Violation"),
        (["--from-creds=missing.creds"], "missing.creds"),
    ):
        output = (await migrate.run(*flags, fails=True)).text
        assert cause in output and "Traceback" not in output and "stranger" not in output
    await migrate.run("--abort")
    assert "error" in await import_message(new, 1)
    await new.expect_api_error("STREAM.UPDATE.S", 10052, name="S", subjects=["s"], metadata={STAGED_KEY: ""})
    assert [(await js.publish("s"))["seq"] for js in (old, new)] == [2, 1]


async def test_interest_stream_keeps_a_message_that_reached_max_deliver(pair):
    old, new, migrate = pair
    await old.create_stream("I", subjects=["i"], retention="interest")
    await old.create_consumer("I", "worker", max_deliver=2)
    await old.publish("i")
    for _ in range(2):
        await old.ack((await fetch(old, "I", "worker", 1))[0], b"-NAK")
    await old.publish("i")
    await old.ack((await fetch(old, "I", "worker", 1))[0])
    await old.wait_for_messages("I", 1)
    await migrate.run("--ack-wait=0")
    assert await contents(new, ["I"]) == await contents(old, ["I"])
