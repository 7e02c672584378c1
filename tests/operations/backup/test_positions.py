"""A run that succeeds has each stream at one position of its log, and one that fails keeps the previous copy."""

import signal

import msgspec
import pytest
import trio

from natsfleet.shared.backup.requests import Fragment
from tests.kit.dead_letters import create_streams, read_payloads, read_stream, respond
from tests.kit.eventually import eventually
from tests.operations.backup.commands import flip_bit, publish_random

KEYS = 40


async def pause_after_each_chunk(commands, change):
    """Run a backup, and make a change whenever it has written a chunk. Return its output."""
    async with commands.tool.running(*commands.arguments("backup")) as running:
        written = len(commands.chunks())

        def has_gone_on():
            return running.process.poll() is not None or len(list(commands.folder.glob("data/*/*"))) > written

        while await eventually(has_gone_on, within_s=30, poll_s=0.002) and running.process.poll() is None:
            running.process.send_signal(signal.SIGSTOP)
            written = len(list(commands.folder.glob("data/*/*")))
            await change()
            running.process.send_signal(signal.SIGCONT)
        assert await trio.to_thread.run_sync(running.process.wait, 30) == 0, running.text()
        return running.text()


@pytest.mark.parametrize("storage", ["file", pytest.param("memory", marks=pytest.mark.long)])
async def test_bucket_whose_publishers_are_faster_has_every_key(commands, js, storage):
    await js.create_stream("S", max_msgs_per_subject=1, storage=storage)

    async def overwrite():
        for key in range(KEYS):
            assert "seq" in await js.publish(f"S.{key}", bytes(450_000))

    await overwrite()
    await pause_after_each_chunk(commands, overwrite)
    (saved,) = (await commands.run("list"))["runs"][0]["streams"]
    assert (saved["messages"], saved["last_seq"] % KEYS, saved["reached_end"]) == (KEYS, 0, True)
    await commands.run("verify")


async def test_secure_delete_during_a_run_does_not_fail_it(commands, js):
    await js.create_stream("S")
    for _ in range(KEYS):
        await js.publish("S.a", bytes(1_000_000))
    undeleted = [KEYS]

    async def delete():
        while undeleted:
            assert (await js.api("STREAM.MSG.DELETE.S", seq=undeleted.pop()))["success"]

    assert "securely deleted" in await pause_after_each_chunk(commands, delete)
    assert (await commands.run("list"))["runs"][0]["streams"][0]["messages"] == KEYS - 1


async def test_waiting_dead_letters_are_restored_with_their_copies(commands, js):
    await create_streams(js)
    await js.api("STREAM.DELETE.DEAD")
    for payload in (b"first", b"second"):
        await js.publish("JOBS.a", payload)
    await respond(js, b"+TERM why", b"+TERM")
    await js.api("STREAM.PURGE.JOBS", seq=2)
    await commands.run("backup")
    await commands.run("restore", "--replace")
    assert (await js.api("CONSUMER.INFO.JOBS.C"))["num_ack_pending"] == 0
    await js.create_stream("DEAD")
    await js.wait_for_messages("JOBS", 0)
    assert await read_payloads(js, "DEAD") == [b"first", b"second"]
    assert b"Dead-Letter-Detail: why" in (await read_stream(js, "DEAD"))[0].header


async def test_ids_of_removed_messages_and_due_times_are_restored(commands, js):
    await js.create_stream("S", allow_msg_schedules=True)
    await js.publish("S.a", b"", "Nats-Msg-Id: removed")
    await js.api("STREAM.PURGE.S")
    await js.publish("S.timer", b"", "Nats-Schedule: @every 1s", "Nats-Schedule-Target: S.fired")
    await commands.run("backup")
    await commands.run("restore", "--replace")
    assert await js.publish("S.a", b"", "Nats-Msg-Id: removed") == {"stream": "S", "seq": 1, "duplicate": True}
    last_seq = (await js.state("S"))["last_seq"]

    async def has_fired():
        return (await js.state("S"))["last_seq"] > last_seq

    await eventually(has_fired)


async def test_import_refuses_invalid_supplements(js):
    await js.create_stream("S", metadata={"natsfleet.migrating": "test"})
    for supplement in (b"", b"\x09", b"\x01cut off", b"\x02" + bytes(15), b"\x02" + bytes(1 << 18)):
        batch = msgspec.msgpack.encode({"supplements": [supplement]})
        response = await js.request("$JS.API.STREAM.IMPORT.S", msgspec.msgpack.encode(Fragment(0, len(batch), batch)))
        assert "encoding is invalid" in response.json()["error"]["description"], supplement[:10]


async def test_import_refuses_invalid_dead_letters(js):
    await js.create_stream("S", metadata={"natsfleet.migrating": "test"})
    letter = {"id": 1, "target": "D", "seq": 1, "consumer": "C", "deliveries": 1, "reason": "", "detail": ""}
    letter |= {"subject": b"a", "time_ns": 0, "has_copy": False, "headers": b"", "payload": b""}
    for change in ({"target": "D x"}, {"id": -1}, {"deliveries": 1 << 32}, {"subject": b"a\r\nb"}):
        batch = msgspec.msgpack.encode({"dead_letters": [letter | change]})
        response = await js.request("$JS.API.STREAM.IMPORT.S", msgspec.msgpack.encode(Fragment(0, len(batch), batch)))
        assert "invalid" in response.json()["error"]["description"], change


async def test_run_that_verifies_replaces_a_damaged_copy(commands, js):
    await js.create_stream("S")
    await publish_random(js, "S.a", 1, size=1000)
    await commands.run("backup", "--verify")
    flip_bit(commands.chunks()[0])
    assert "APP > S is copied in full" in (await commands.run("backup", "--verify"))["text"]
    await commands.run("verify", "--run=2")


async def test_run_that_cannot_read_back_its_data_fails_and_keeps_the_previous_copy(commands, js):
    for name in ("S", "OTHER"):
        await js.create_stream(name)
    await js.publish("S.a", b"kept")
    await commands.run("backup")
    for _ in range(KEYS):
        await js.publish("S.a", bytes(1_000_000))
    async with commands.tool.running(*commands.arguments("backup", "--verify")) as running:
        await eventually(lambda: len(list(commands.folder.glob("data/*/*[0-9a-f]"))) > 1, within_s=30, poll_s=0.002)
        running.process.send_signal(signal.SIGSTOP)
        flip_bit([path for path in commands.chunks() if not path.suffix][-1])
        running.process.send_signal(signal.SIGCONT)
        assert await trio.to_thread.run_sync(running.process.wait, 30) == 1
        assert "FAILED APP > S: its new copy cannot be read back" in running.text()
    await commands.run("restore", "--replace", "--stream=S")
    assert await read_payloads(js, "S") == [b"kept"]
