"""Dead letters and `natsfleet redrive` on one node. The engine's tests cover the protocol between the streams."""

import signal
import subprocess

import pytest
import trio

from tests.kit.dead_letters import CAUSES_KEY, TARGET_KEY, create_streams, read_payloads, read_stream, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool

CONFIG = """
http: "127.0.0.1:-1"
accounts {
    APP { jetstream: enabled, users: [{user: app, password: app}] }
    SMALL { jetstream { max_file: 10000 }, users: [{user: small, password: small}] }
}
"""
MAX_PAYLOAD = 1 << 20


@pytest.fixture
def server(fleet):
    fleet.start("n1", CONFIG + fleet.jetstream("n1"))
    return fleet["n1"]


@pytest.fixture
async def js(server):
    async with jetstream_client(server, "app") as client:
        yield client


def url(server):
    return f"nats://app:app@127.0.0.1:{server.client_port}"


def redrive_command(server, *flags):
    return [find_natsfleet(), "redrive", "DEAD", "-s", url(server), *flags]


async def redrive(server, *flags, code=0):
    command = redrive_command(server, *flags)
    result = await trio.run_process(command, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
    assert result.returncode == code, result.stdout.decode()
    return result.stdout.decode()


async def wait_until_moved(js, count):
    await js.wait_for_messages("DEAD", count)
    await js.wait_for_messages("JOBS", 0)


async def wait_for_error(js):
    async def error():
        return (await js.api("CONSUMER.INFO.JOBS.C"))["dead_letters"][0].get("error")

    return await eventually(error)


async def test_headers_describe_the_origin_and_do_not_act_on_the_target(js):
    features = {"allow_rollup_hdrs": True, "allow_msg_ttl": True}
    await create_streams(js, target=features, **features)
    await js.publish("DEAD.own", b"own", "Nats-Msg-Id: 1")
    control = ["Msg-Id: 1", "Rollup: all", "TTL: 1h", "Expected-Stream: JOBS"]
    forged = "natsfleet-dead-letter-stream: OTHER"
    await js.publish("JOBS.a", b"one", "Trace: 1", forged, *(f"Nats-{line}" for line in control))
    await js.publish("JOBS.b", b"two")
    original = (await js.api("STREAM.MSG.GET.JOBS", seq=1))["message"]
    await respond(js, b"+TERM bad\r\nNats-Rollup: all", b"-NAK", b"-NAK")
    await wait_until_moved(js, 3)
    _, terminated, exhausted = await read_stream(js, "DEAD")
    assert (terminated.subject, terminated.payload, exhausted.payload) == ("JOBS.a", b"one", b"two")
    lines = terminated.header.decode().splitlines()
    assert lines[1:5] == ["Trace: 1", *(f"Natsfleet-Original-{line}" for line in control[:3])]
    assert not [line for line in lines if line.startswith("Nats-") or line == forged]
    prefix = "Natsfleet-Dead-Letter-"
    assert [line.removeprefix(prefix) for line in lines if line.startswith(prefix)] == [
        "Stream: JOBS",
        "Consumer: C",
        "Subject: JOBS.a",
        "Sequence: 1",
        f"Time: {original['time']}",
        "Deliveries: 1",
        "Reason: terminated",
        "Detail: bad  Nats-Rollup: all",
        "Hops: 1",
    ]
    assert b"Deliveries: 2\r\nNatsfleet-Dead-Letter-Reason: max_deliver\r\n" in exhausted.header


async def test_updates_select_the_causes_and_turn_dead_letters_off(js):
    await create_streams(js)
    for payload in (b"1", b"2", b"3", b"4"):
        await js.publish("JOBS.a", payload)
    await js.create_consumer("JOBS", "C", max_deliver=1)
    await respond(js, b"+TERM")
    await js.create_consumer("JOBS", "C", max_deliver=1, metadata={TARGET_KEY: "DEAD", CAUSES_KEY: "max_deliver"})
    await respond(js, b"+TERM", b"+ACK", b"-NAK")
    await wait_until_moved(js, 1)
    assert await read_payloads(js, "DEAD") == [b"4"]


async def test_invalid_settings_name_the_cause(js):
    await create_streams(js, retention="limits")
    await js.create_stream("COPY", subjects=[], mirror={"name": "DEAD"})
    for metadata, ack_policy, cause in [
        ({"natsfleet.deadletter.stream": "DEAD"}, "explicit", 'unknown key "natsfleet.deadletter.stream"'),
        ({CAUSES_KEY: "terminated"}, "explicit", f"requires {TARGET_KEY}"),
        ({TARGET_KEY: ""}, "explicit", "must be a stream name"),
        ({TARGET_KEY: "a.b"}, "explicit", "must be a stream name"),
        ({TARGET_KEY: "JOBS"}, "explicit", "own stream"),
        ({TARGET_KEY: "NONE"}, "explicit", "does not exist"),
        ({TARGET_KEY: "COPY"}, "explicit", "is a mirror"),
        ({TARGET_KEY: "DEAD"}, "all", "explicit ack policy"),
        ({TARGET_KEY: "DEAD", CAUSES_KEY: "terminated, nak"}, "explicit", 'not "nak"'),
        ({TARGET_KEY: "DEAD", CAUSES_KEY: "max_deliver"}, "explicit", "no such limit"),
    ]:
        config = {"ack_policy": ack_policy, "metadata": metadata}
        assert cause in await js.expect_api_error("CONSUMER.CREATE.JOBS.X", 10012, stream_name="JOBS", config=config)


async def test_stuck_letter_is_visible_and_survives_a_crash(fleet, server, js):
    await create_streams(js, target={"max_msg_size": 10})
    await js.publish("JOBS.a", b"one")
    await respond(js, b"+TERM")
    error = await wait_for_error(js)
    await eventually(lambda: f"from 'APP > JOBS' to 'DEAD' are stuck: {error}" in server.log_text())
    assert await read_payloads(js, "JOBS") == [b"one"]
    await Tool("nats", home=fleet.folder, base_args=["-s", url(server)]).run("consumer", "info", "JOBS", "C")
    await js.api("CONSUMER.DELETE.JOBS.C")
    metrics = (await get(server, "/metrics")).text
    assert 'natsfleet_stream_dead_letters_stuck{account="APP",account_id="APP",stream="JOBS"} 1' in metrics
    await js.api("STREAM.PURGE.JOBS")
    await js.api("STREAM.DELETE.DEAD")
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"], "app") as restarted:
        await restarted.create_stream_when_ready("DEAD")
        await wait_until_moved(restarted, 1)
        assert await read_payloads(restarted, "DEAD") == [b"one"]


async def test_replay_after_a_secure_delete_reports_no_corruption(fleet, js):
    await create_streams(js, target={"max_msg_size": 10})
    await js.publish("JOBS.a", b"secret")
    await js.publish("JOBS.a", b"other")
    fleet.servers.pop("n1").stop()  # writes a checkpoint
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"], "app") as restarted:
        await restarted.wait_for_messages("JOBS", 2)
        await respond(restarted, b"+TERM")
        await restarted.begin_secure_delete("JOBS", 1)
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"], "app") as restarted:
        await restarted.wait_for_messages("JOBS", 1)
        assert "lost" not in await restarted.state("JOBS")
        await restarted.api("STREAM.UPDATE.DEAD", name="DEAD")
        await restarted.wait_for_messages("DEAD", 1)
        assert await read_payloads(restarted, "DEAD") == [b""]


async def test_letters_stay_in_their_account_and_within_its_limits(server, js):
    await js.create_stream("DEAD")
    async with jetstream_client(server, "small") as small:
        await create_streams(small)
        await small.publish("JOBS.a", bytes(6000))
        await respond(small, b"+TERM")
        assert "limits exceeded" in await wait_for_error(small)
        await small.api("STREAM.PURGE.JOBS")
        await wait_until_moved(small, 1)
    assert await read_payloads(js, "DEAD") == []


async def test_backlog_drains_through_a_nearly_full_account(server):
    async with jetstream_client(server, "small") as small:
        await create_streams(small)
        await small.api("STREAM.DELETE.DEAD")
        for _ in range(6):
            await small.publish("JOBS.a", bytes(1000))
            await respond(small, b"+TERM")
        await small.create_stream("DEAD")
        await wait_until_moved(small, 6)


async def test_redrive_filters_and_restores_messages(server, js):
    await create_streams(js)
    await js.publish("JOBS.a", b"one", "Tag: 1", "Tag: 2", "Nats-Msg-Id: 1")
    await js.publish("JOBS.b", bytes(MAX_PAYLOAD))
    await js.publish("JOBS.a", b"three")
    await respond(js, b"+TERM", b"+TERM", b"-NAK", b"-NAK")
    forged = ("Stream: JOBS", "Consumer: C", "Reason: terminated", "Subject: JOBS.a")
    await js.publish("DEAD.a", b"forged", *(f"Natsfleet-Dead-Letter-{line}" for line in forged))
    await wait_until_moved(js, 4)
    assert "would send 2 messages" in await redrive(server, "--dry-run", "--consumer", "C", "--limit", "2")
    assert await read_payloads(js, "JOBS") == []
    # This leaves the same state as an interruption between publish and delete.
    await redrive(server, "--subject", "*.a", "--reason", "terminated", "--keep")
    [message] = await read_stream(js, "JOBS")
    assert message.header.startswith(b"NATS/1.0\r\nTag: 1\r\nTag: 2\r\nNatsfleet-Original-Msg-Id: 1\r\n")
    await redrive(server)
    assert [len(payload) for payload in await read_payloads(js, "JOBS")] == [3, MAX_PAYLOAD, 5]
    assert await read_payloads(js, "DEAD") == [b"forged"]


async def test_redrive_keeps_letters_that_the_origin_would_not_store(server, js):
    await create_streams(js, retention="interest")
    for subject in ("JOBS.a", "JOBS.a", "JOBS.b", "JOBS.c"):
        await js.publish(subject)
        await respond(js, b"+TERM")
    await wait_until_moved(js, 4)
    await js.create_consumer("JOBS", "C", filter_subject="JOBS.a")
    limits = {"max_msgs": 1, "discard": "new"}
    await js.api("STREAM.UPDATE.JOBS", name="JOBS", subjects=["JOBS.a", "JOBS.b"], retention="interest", **limits)
    output = await redrive(server, code=1)
    assert all(cause in output for cause in ("maximum messages", "no consumer", "does not listen")), output
    assert (await js.state("DEAD"))["messages"] == 3


async def test_killed_redrive_resumes(server, js):
    await create_streams(js)
    payloads = [b"%d" % number for number in range(30)]
    for payload in payloads:
        await js.publish("JOBS.a", payload)
        await respond(js, b"+TERM")
    await wait_until_moved(js, len(payloads))
    process = await trio.lowlevel.open_process(redrive_command(server), stdout=subprocess.PIPE)
    async with process.stdout:
        await process.stdout.receive_some()
        process.send_signal(signal.SIGKILL)
        await process.wait()
    await redrive(server)
    assert (await read_payloads(js, "JOBS"), await read_payloads(js, "DEAD")) == (payloads, [])


@pytest.mark.parametrize(
    ("source", "destination", "returns"),
    [
        ("JOBS.>", "JOBS.v1.>", True),
        ("JOBS.*.*", "JOBS.{{partition(3,1)}}.{{wildcard(2)}}.$1", True),
        ("JOBS.*.*", "JOBS.$1", False),
    ],
)
async def test_redrive_transforms_a_subject_only_once(server, js, source, destination, returns):
    await create_streams(js, subjects=[source], subject_transform={"src": source, "dest": destination})
    await js.publish("JOBS.a.b")
    await respond(js, b"+TERM")
    await wait_until_moved(js, 1)
    [letter] = await read_stream(js, "DEAD")
    await redrive(server, code=0 if returns else 1)
    assert [message.subject for message in await read_stream(js, "JOBS")] == [letter.subject] * returns
    assert (await js.state("DEAD"))["messages"] == (not returns)


async def test_redrive_changes_no_bytes_that_are_not_utf8(server, js):
    await create_streams(js)
    headers = b"NATS/1.0\r\nName: caf\xe9\r\n\r\n"
    for count, subject in enumerate((b"JOBS.a", b"JOBS.caf\xe9"), 1):
        await js.client.send(b"HPUB %b %d %d\r\n%b\r\n" % (subject, len(headers), len(headers), headers))
        await js.wait_for_messages("JOBS", 1)
        await js.pull("JOBS", "C", 1)
        await js.client.send(b"PUB %b 5\r\n+TERM\r\n" % (await js.client.next_item()).split()[3])
        await wait_until_moved(js, count)
    assert "its subject may not be UTF-8" in await redrive(server, code=1)
    [message] = await read_stream(js, "JOBS")
    assert message.subject == "JOBS.a" and message.header.startswith(headers[:-2])
    assert (await js.state("DEAD"))["messages"] == 1


async def test_redrive_replaces_no_newer_value(server, js):
    await create_streams(js, retention="limits", max_msgs_per_subject=1)
    for key in ("JOBS.changed", "JOBS.same"):
        await js.publish(key, b"old")
        await respond(js, b"+TERM")
    await js.wait_for_messages("DEAD", 2)
    await js.publish("JOBS.changed", b"new")
    await redrive(server, "--keep", code=1)  # as if it had been killed before the delete
    assert "would replace the newer value" in await redrive(server, code=1)
    assert (await read_payloads(js, "JOBS"), (await js.state("JOBS"))["last_seq"]) == ([b"new", b"old"], 4)
    assert [letter.subject for letter in await read_stream(js, "DEAD")] == ["JOBS.changed"]
