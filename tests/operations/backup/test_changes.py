"""A later run copies only what has changed, and every run restores the streams as they were."""

import json
import shutil
import signal
from random import Random

import pytest
import trio

from tests.kit.dead_letters import create_streams, read_payloads, read_stream, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.operations.backup.commands import ACCOUNTS, Commands, publish_random
from tests.operations.generated_migrations import compare, fill, read
from tests.operations.samples import HOUR_NS, STREAMS, check_samples_usable, contents, fetch, fill_samples, sequences

SMALL_BYTES = 64 << 10


async def test_samples_are_usable_after_a_restore(commands, js):
    """They include a bucket, a work queue, an interest stream, a purged and a sealed stream, a source and a mirror."""
    await fill_samples(js)
    expected = await contents(js)
    await commands.run("backup")
    again = await commands.run("backup")
    assert again["received_bytes"] < SMALL_BYTES and again["written_bytes"] < SMALL_BYTES
    configs = [(await js.api(f"STREAM.INFO.{name}"))["config"] for name in STREAMS]
    for name in STREAMS:
        await js.api(f"STREAM.DELETE.{name}")
    await commands.run("restore")
    assert await contents(js) == expected
    assert [(await js.api(f"STREAM.INFO.{name}"))["config"] for name in STREAMS] == configs
    await check_samples_usable(js)


@pytest.mark.parametrize("seed", range(6))
async def test_random_streams_are_restored(commands, js, seed):
    await fill(js, Random(seed), release="2.15")
    expected = await read(js)
    await commands.run("backup")
    await commands.run("restore", "--replace")
    compare(await read(js), expected)


async def test_each_run_has_its_own_deletions(commands, js):
    await js.create_stream("S", max_msgs_per_subject=1)
    await js.create_stream("GONE")
    for key in range(40):
        await publish_random(js, f"S.{key % 2}.{key}", 1, size=100_000)
    changes = [
        lambda: js.api("STREAM.MSG.DELETE.S", seq=20),
        lambda: js.publish("S.1.7", b"overwritten"),
        lambda: js.api("STREAM.MSG.DELETE.S", seq=41),
        lambda: js.api("STREAM.PURGE.S", seq=5),
        lambda: js.api("STREAM.PURGE.S", filter="S.0.>"),
        lambda: js.create_consumer("S", "late", deliver_policy="new"),
        lambda: js.api("STREAM.DELETE.GONE"),
        lambda: js.api("STREAM.PURGE.S"),
    ]
    await commands.run("backup")
    history = [await contents(js, ["S"])]
    for change in changes:
        await change()
        result = await commands.run("backup")
        assert result["written_bytes"] < 4096 and result["received_bytes"] < 110_000  # one message is compared
        history.append(await contents(js, ["S"]))
    runs = (await commands.run("list"))["runs"]
    assert [len(run["streams"]) for run in runs] == [2] * 7 + [1] * 2
    for run, expected in zip(runs, history, strict=True):
        choice = f"--run={run['run']}" if run["run"] % 2 else f"--time={run['finished']}"
        assert (await commands.run("restore", choice, "--stream=S", "--replace"))["run"] == run["run"]
        assert await contents(js, ["S"]) == expected
    assert (await js.api("STREAM.NAMES"))["streams"] == ["S"]
    assert "the oldest finished at" in await commands.refusal("restore", "--time=2001-01-01T00:00Z")
    assert "no run 99" in await commands.refusal("restore", "--run=99")


async def test_deletions_are_found_beyond_one_page_of_sequences(commands, js):
    await js.create_stream("S")
    for batch in range(1, 31):
        await js.client.send(b"PUB S.kept 0\r\n\r\nPUB S.purged 0\r\n\r\n" * 5000)
        await js.wait_for_messages("S", batch * 10_000)
    await commands.run("backup")
    await js.api("STREAM.PURGE.S", filter="S.purged")
    assert (await commands.run("backup"))["messages"] == 150_000
    await commands.run("restore", "--replace")
    assert (await js.api("STREAM.INFO.S", subjects_filter=">"))["state"]["subjects"] == {"S.kept": 150_000}


async def test_stream_that_was_created_again_is_copied_in_full(commands, js):
    for payload in (b"old", b"new"):
        await js.api_unchecked("STREAM.DELETE.S")
        await js.create_stream("S")
        await js.publish("S.a", payload)
        text = (await commands.run("backup"))["text"]
    assert "created again" in text
    for run, payload in ((1, b"old"), (2, b"new")):
        await commands.run("restore", "--replace", f"--run={run}")
        assert await read_payloads(js, "S") == [payload]


@pytest.mark.parametrize("later", [[], [b"other"], [b"other", b"more"]])
async def test_stream_that_went_back_is_copied_in_full(fleet, commands, later):
    """The node starts from an old copy of its store, so the stream gives sequence 2 to another message."""
    store, copy = fleet.folder / "n1", fleet.folder / "copy"
    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("S")
        await js.publish("S.a", b"kept")
    fleet.kill("n1")
    shutil.copytree(store, copy)
    for payloads in ([b"lost"], later):
        shutil.rmtree(store)
        shutil.copytree(copy, store)
        fleet.restart("n1")
        commands.server = fleet["n1"]
        async with jetstream_client(fleet["n1"], "app") as js:
            for payload in payloads:
                await js.publish("S.a", payload)
            text = (await commands.run("backup"))["text"]
            if payloads is later:
                assert "gone back to an earlier state" in text
                await commands.run("restore", "--replace")
                assert await read_payloads(js, "S") == [b"kept", *later]
        fleet.kill("n1")


async def test_mostly_deleted_chunk_is_replaced_and_then_pruned(commands, js):
    await js.create_stream("S")
    await publish_random(js, "S.a", 8)
    await commands.run("backup")
    await js.api("STREAM.PURGE.S", keep=1)
    expected = await contents(js, ["S"])
    await commands.run("backup")
    assert (await commands.run("prune", "--keep-last=1"))["freed_bytes"] > 8_000_000
    assert sum(path.stat().st_size for path in commands.chunks()) < 1_100_000
    await commands.run("restore", "--replace")
    assert await contents(js, ["S"]) == expected


async def test_bucket_keeps_every_key_while_it_is_overwritten(commands, js):
    """Each key is replaced many times during a run, and the writer is never refused."""
    await js.create_stream("S", max_msgs_per_subject=1)
    for key in range(40):
        await publish_random(js, f"S.{key}", 1, size=200_000)
    written = 0

    async def overwrite():
        nonlocal written
        async with jetstream_client(commands.server, "app") as writer:
            while True:
                written += 1
                await publish_random(writer, f"S.{written * 7 % 40}", 1, size=200_000)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(overwrite)
        runs = []
        while len(runs) < 3 or written <= 120:
            runs.append((await commands.run("backup"))["run"])
        nursery.cancel_scope.cancel()
    for run in runs:
        await commands.run("restore", "--replace", f"--run={run}")
        assert sorted(each.subject for each in await read_stream(js, "S")) == sorted(f"S.{key}" for key in range(40))


async def test_messages_that_move_between_streams_are_not_lost(commands, js):
    """A stream sources a work queue during the run. After a restore it has every message once, including new ones."""
    await js.create_stream("Z_QUEUE", retention="workqueue")
    await js.api("STREAM.CREATE.A_ALL", name="A_ALL", sources=[{"name": "Z_QUEUE"}])
    await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "A_ALL"})

    async def publish():
        async with jetstream_client(commands.server, "app") as writer:
            for number in range(1, 1 << 30):
                await writer.publish("Z_QUEUE.a", b"%d" % number)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(publish)
        await eventually(lambda: js.try_api("STREAM.MSG.GET.COPY", seq=1))
        await commands.run("backup")
        nursery.cancel_scope.cancel()
    saved = {each["stream"]: each for each in (await commands.run("list"))["runs"][0]["streams"]}
    await commands.run("restore", "--replace")
    await js.publish("Z_QUEUE.new", b"new")
    await eventually(lambda: js.try_api("STREAM.MSG.GET.COPY", last_by_subj="Z_QUEUE.new"), within_s=30)
    *numbers, last = await read_payloads(js, "A_ALL")
    assert (numbers, last) == ([b"%d" % number for number in range(1, len(numbers) + 1)], b"new")
    assert len(numbers) >= saved["Z_QUEUE"]["last_seq"]
    await js.wait_for_messages("Z_QUEUE", 0)


@pytest.mark.parametrize("retention", ["workqueue", "interest"])
async def test_consumer_that_works_during_a_run_skips_no_message(commands, js, retention):
    """The worker leaves every tenth message unacknowledged. Others vanish after the run has read them as pending."""
    await js.create_stream("S", retention=retention)
    await js.create_consumer("S", "worker", ack_wait=HOUR_NS, max_ack_pending=-1)

    async def work():
        async with jetstream_client(commands.server, "app") as worker:
            while True:
                for _ in range(10):
                    await worker.publish("S.a")
                for message in (await fetch(worker, "S", "worker", 10))[:-1]:
                    await worker.ack(message)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        await eventually(lambda: js.try_api("STREAM.MSG.GET.S", seq=10))
        for _ in range(3):
            await commands.run("backup")
        nursery.cancel_scope.cancel()
    for run in (1, 2, 3):
        await commands.run("restore", "--replace", f"--run={run}")
        state = await js.state("S")
        messages = await fetch(js, "S", "worker", state["messages"])
        assert set(sequences(messages)) >= set(range(10, state["last_seq"] + 1, 10))
        for message in messages:
            await js.ack(message)
        await js.wait_for_messages("S", 0)
        assert (await js.api("CONSUMER.INFO.S.worker"))["num_ack_pending"] == 0


async def test_source_keeps_its_position_without_its_messages(commands, js):
    await js.create_stream("S")
    await js.api("STREAM.CREATE.ALL", name="ALL", sources=[{"name": "S"}])
    await js.publish("S.a", b"handled")
    await js.wait_for_messages("ALL", 1)
    await js.api("STREAM.PURGE.ALL")
    await commands.run("backup")
    await commands.run("restore", "--replace")
    await js.publish("S.new", b"new")
    await eventually(lambda: js.try_api("STREAM.MSG.GET.ALL", last_by_subj="S.new"), within_s=30)
    assert await read_payloads(js, "ALL") == [b"new"]


async def test_dead_letters_wait_for_their_stream(commands, js):
    await create_streams(js)
    for payload in (b"first", b"second"):
        await js.publish("JOBS.a", payload)
    await respond(js, b"+TERM")
    await js.wait_for_messages("JOBS", 1)
    await commands.run("backup")
    for name in ("JOBS", "DEAD"):
        await js.api(f"STREAM.DELETE.{name}")
    assert "will wait until the stream APP > DEAD exists" in (await commands.run("restore", "--stream=JOBS"))["text"]
    await respond(js, b"+TERM")
    await commands.run("restore", "--skip-existing")
    await js.wait_for_messages("DEAD", 2)
    assert await read_payloads(js, "DEAD") == [b"first", b"second"]


async def test_expired_messages_are_reported(commands, js):
    await js.create_stream("S", allow_msg_ttl=True)
    await js.publish("S.a", b"stays")
    await js.publish("S.a", b"expires", "Nats-TTL: 15s")
    assert (await commands.run("backup"))["messages"] == 2
    await js.wait_for_messages("S", 1)
    (stream,) = (await commands.run("restore", "--replace"))["streams"]
    assert stream["messages"] + stream["expired"] == 2
    await js.wait_for_messages("S", 1)
    assert await read_payloads(js, "S") == [b"stays"]


async def test_existing_streams_are_kept_unless_they_are_to_be_replaced(commands, js):
    for name in ("A", "B"):
        await js.create_stream(name)
        await js.publish(f"{name}.a", b"saved")
    await commands.run("backup")
    await js.publish("A.a", b"later")
    await js.api("STREAM.DELETE.B")
    assert "APP > A. Nothing has changed" in await commands.refusal("restore")
    assert (
        "A exists with 2 messages, and is replaced" in (await commands.run("restore", "--replace", "--dry-run"))["text"]
    )
    assert "--replicas" in await commands.refusal("restore", "--replace", "--replicas=3")
    assert "no stream C" in await commands.refusal("restore", "--stream=C")
    await js.create_stream("OTHER", subjects=["B.a"])
    assert 'overlap with those of the stream "OTHER"' in await commands.refusal("restore", "--skip-existing")
    await js.api("STREAM.DELETE.OTHER")
    assert (await js.api("STREAM.NAMES"))["streams"] == ["A"]
    await commands.run("restore", "--skip-existing")
    assert [await read_payloads(js, name) for name in "AB"] == [[b"saved", b"later"], [b"saved"]]


async def test_stream_that_is_created_again_during_a_run_starts_over(commands, js):
    await js.create_stream("S")
    await publish_random(js, "S.a", 100)
    async with commands.tool.running(*commands.arguments("backup")) as running:
        await eventually(commands.chunks, within_s=30)
        running.process.send_signal(signal.SIGSTOP)
        assert not (commands.folder / "runs").exists()
        await js.api("STREAM.DELETE.S")
        await js.create_stream("S")
        await js.publish("S.a", b"new")
        running.process.send_signal(signal.SIGCONT)
        assert await trio.to_thread.run_sync(running.process.wait, 30) == 0, running.text()
    await commands.run("restore", "--replace")
    assert await read_payloads(js, "S") == [b"new"]


async def test_small_max_payload_carries_messages_and_consumer_states(fleet, tmp_path):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1") + "max_payload: 2048")
    commands = Commands(tmp_path, fleet["n1"])
    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("S")
        await js.create_consumer("S", "worker", ack_wait=HOUR_NS)
        await publish_random(js, "S.a", 200, size=2048)
        assert sequences(await fetch(js, "S", "worker", 150))[-1] == 150
        expected = await contents(js, ["S"])
        await commands.run("backup")
        await commands.run("restore", "--replace")
        assert await contents(js, ["S"]) == expected


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        ({}, "missing required field"),
        ({"view": "all"}, "Invalid enum value"),
        ({"view": "messages", "first": -1}, ">= 0"),
        ({"view": "sequences", "last": 1 << 64}, "invalid JSON"),
        ({"view": "messages", "token": 7}, "request it again"),
        ({"view": "state", "created": "2001-01-01T00:00:00Z"}, "stream not found"),
    ],
)
async def test_invalid_export_request_is_named(js, body, cause):
    await js.create_stream("S")
    response = await js.request("$JS.API.STREAM.EXPORT.S", json.dumps(body).encode())
    assert cause in response.json()["error"]["description"]
