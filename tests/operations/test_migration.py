"""`natsfleet migrate` from running nats-servers."""

import itertools
import json
import os
import re
import signal
from base64 import b64decode, b64encode
from collections import Counter

import msgspec
import pytest
import trio

from natsfleet.shared.backup.archive import encode_entry
from natsfleet.shared.backup.requests import Fragment, ImportBatch
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from natsfleet.tools.migrate.freeze import MARKER_KEY, PAUSED_UNTIL
from tests.faults.lengths import is_long_run
from tests.kit.dead_letters import read_payloads
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import jetstream_client, try_request
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool, find_tool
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
    source, target = start_release(originals, "2.15"), JetStreamCluster(fleet, 1).start()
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
    source, cluster = start_release(originals, release), JetStreamCluster(fleet).start()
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
    source, target = JetStreamCluster(originals).start(), JetStreamCluster(fleet).start()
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

    async with source.client() as old, source.client() as worker:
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
    # A raw client answers no PING while it is idle, so one that waited for a long migration would be closed as stale.
    async with source.client() as old, target.client() as new:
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


async def test_copy_does_not_get_ahead_of_an_origin_that_is_still_copying(pair):
    """The target's origin would copy those messages again, and pass them on a second time."""
    old, new, migrate = pair
    await old.create_stream("A", sources=[{"name": "S"}])
    await old.create_stream("B", sources=[{"name": "A"}])
    await old.wait_for_messages("B", 1)

    async def publish():
        while True:
            await old.publish("s")
            await pace(0.002, why="a steady flow, with several messages during the cut-over")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(publish)
        await migrate.run("--stream=A", "--stream=B", "--ack-wait=0")
        nursery.cancel_scope.cancel()
    assert (await new.state("B"))["messages"] <= (await new.state("A"))["messages"]


async def test_way_back_lets_no_copy_get_ahead_of_an_origin_that_is_still_copying(pair):
    old, new, migrate = pair
    await migrate.run("--ack-wait=0")
    await new.create_stream("A", sources=[{"name": "S"}])
    await new.create_stream("JOBS", sources=[{"name": "S"}], retention="workqueue")
    for reader, origin in (("B", "A"), ("WORK", "JOBS")):
        await new.create_stream(reader, sources=[{"name": origin}])
        await new.wait_for_messages(reader, 1)

    async def publish():
        while True:
            await new.publish("s")
            await pace(0.002, why="a steady flow, with several messages during the cut-over")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(publish)
        await migrate.run("--back", "--stream=A", "--stream=B", "--ack-wait=0")
        refused = await migrate.run("--back", "--stream=JOBS", "--stream=WORK", "--ack-wait=0", fails=True)
        nursery.cancel_scope.cancel()
    assert (await old.state("B"))["messages"] <= (await old.state("A"))["messages"]
    assert "stream JOBS still gains messages, which WORK would get twice" in refused.text


async def test_stream_does_not_move_without_the_work_queue_that_it_empties(pair):
    old, new, migrate = pair
    await old.create_stream("JOBS", retention="workqueue")
    await old.create_stream("ALL", sources=[{"name": "JOBS"}])
    assert "add --stream JOBS" in (await migrate.run("--stream=ALL", fails=True)).text
    assert not (await new.api("STREAM.NAMES"))["streams"]
    await migrate.run("--stream=ALL", "--stream=JOBS", "--copy-only")


async def test_stream_does_not_move_while_it_may_empty_a_work_queue_of_another_account(originals, fleet, tmp_path):
    accounts = """accounts {
      a { jetstream: enabled, users: [{user: a, password: a}], exports: [{service: "$JS.API.>"}] }
      b { jetstream: enabled, users: [{user: b, password: b}]
          imports: [{service: {account: a, subject: "$JS.API.>"}, to: "A.API.>"}] }
    }
    """
    for servers in (originals, fleet):
        servers.start("n1", accounts + servers.jetstream("n1"))
    async with jetstream_client(originals["n1"], "a") as owner, jetstream_client(originals["n1"], "b") as reader:
        await owner.create_stream("JOBS", retention="workqueue")
        await owner.create_stream("LOG")
        for name, origin, api in (("ALL", "JOBS", "A.API"), ("COPY", "LOG", "A.API"), ("FAR", "LOG", "$JS.away.API")):
            await reader.create_stream(name, sources=[{"name": origin, "external": {"api": api}}])
    flags = ["migrate", "--from", url(originals["n1"]), "--to", url(fleet["n1"]), "--copy-only"]
    migrate = Tool(find_natsfleet(), home=tmp_path, base_args=flags)
    logins = {name: {side: {"user": name, "password": name} for side in ("from", "to")} for name in "ab"}
    (tmp_path / "both.json").write_text(json.dumps(logins))
    (tmp_path / "b.json").write_text(json.dumps({"b": logins["b"]}))
    refusal = await migrate.run("--accounts=b.json", "--assume-no-work-queue", fails=True)
    assert "the work queue JOBS behind A.API" in refusal.text
    assert "request $JS.away.API.STREAM.INFO.LOG" in (await migrate.run("--accounts=both.json", fails=True)).text
    await migrate.run("--accounts=both.json", "--assume-no-work-queue")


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


@pytest.mark.parametrize("ending", ["resume", "abort"])
async def test_killed_cutover_needs_no_state_file(pair, ending):
    old, new, migrate = pair
    await old.create_consumer("S", "resting", pause_until="2100-01-01T00:00:00Z")
    await fetch(old, "S", "worker", 1)

    async def paused_until(js, consumer):
        return (await js.api(f"CONSUMER.INFO.S.{consumer}"))["config"].get("pause_until")

    async def both_are_frozen():
        return {await paused_until(old, consumer) for consumer in ("worker", "resting")} == {PAUSED_UNTIL}

    async with migrate.running("--ack-wait=60"):
        await eventually(both_are_frozen, within_s=30)
    (migrate.home / "natsfleet-migrate.json").unlink()
    await migrate.run("--ack-wait=0", *["--abort"] * (ending == "abort"))
    serving = new if ending == "resume" else old
    assert [await paused_until(serving, name) for name in ("worker", "resting")] == [None, "2100-01-01T00:00:00Z"]
    assert (await serving.publish("s"))["seq"] == 2
    assert MARKER_KEY not in (await serving.api("STREAM.INFO.S"))["config"]["metadata"]


async def test_finished_migration_is_neither_repeated_elsewhere_nor_aborted(pair, fleet):
    _, _, migrate = pair
    await migrate.run()
    fleet.start("other", fleet.jetstream("other"))
    assert "was moved to" in (await migrate.run("--state=a.json", "--to", url(fleet["other"]), fails=True)).text
    assert "too late" in (await migrate.run("--state=b.json", "--abort", fails=True)).text
    same = await migrate.run("--state=c.json", "--from", url(fleet["n1"], "app"), fails=True)
    assert "the same account" in same.text


@pytest.mark.parametrize(("release", "storage"), [("2.15", "file"), ("2.12", "file"), ("2.10", "memory")])
async def test_subject_that_is_not_utf8_keeps_its_bytes(originals, fleet, tmp_path, release, storage):
    source = start_release(originals, release, jetstream="limits { max_request_batch: 10 }")
    target = JetStreamCluster(fleet, 1).start()
    async with jetstream_client(source) as old, target.client() as new:
        await old.create_stream("S", subjects=["s.>"], storage=storage)
        await old.client.send(b"PUB s.caf\xe9 1\r\nx\r\n")
        await old.wait_for_messages("S", 1)
        await migration(source, fleet["n1"], tmp_path).run()
        await new.create_consumer("S", "reader")
        await new.pull("S", "reader", 1)
        assert (await new.client.next_item()).startswith(b"MSG s.caf\xe9 ")


async def test_schedules_and_consumer_limits_migrate(pair):
    old, new, migrate = pair
    await old.create_stream("T", subjects=["t.>"], allow_msg_schedules=True)
    await old.publish("t.plan", b"x", "Nats-Schedule: @every 1s", "Nats-Schedule-Target: t.due")
    limits = {"consumer_limits": {"inactive_threshold": 10**9}, "max_consumers": 1}
    await old.api("STREAM.UPDATE.S", name="S", subjects=["s"], **limits)
    await migrate.run()
    for js in (old, new):
        last_seq = (await js.state("T"))["last_seq"]

        async def has_fired(js=js, last_seq=last_seq):
            return (await js.state("T"))["last_seq"] > last_seq

        await eventually(has_fired)
    await migrate.run()
    assert "inactive_threshold" not in (await new.api("CONSUMER.INFO.S.worker"))["config"]
    assert limits.items() <= (await new.api("STREAM.INFO.S"))["config"].items()


async def test_mqtt_sessions_stay_behind(pair):
    old, new, migrate = pair
    for name in ("sess", "msgs", "rmsgs"):
        await old.create_stream(f"$MQTT_{name}", subjects=[f"$MQTT.{name}.>"])
    assert "stay behind: $MQTT_msgs, $MQTT_sess" in (await migrate.run()).text
    assert (await new.api("STREAM.NAMES"))["streams"] == ["$MQTT_rmsgs", "S"]


async def test_queued_mqtt_messages_stop_the_cut_over_in_both_directions(pair):
    old, new, migrate = pair
    for side in (old, new):
        await side.create_stream("$MQTT_msgs", subjects=["$MQTT.msgs.>"], retention="interest")
        await side.create_consumer("$MQTT_msgs", "absent")
        for topic in ("lamp", "lamp", "door"):
            await side.publish(f"$MQTT.msgs.{topic}")
    await old.create_stream("$MQTT_qos2in", subjects=["$MQTT.qos2.in.>"])
    await old.publish("$MQTT.qos2.in.till.7")
    queued = '3 messages in $MQTT_msgs (2 on "lamp", 1 on "door")'

    refusal = (await migrate.run("--ack-wait=0", fails=True)).text
    assert f'{queued}; 1 message in $MQTT_qos2in (1 on "$MQTT.qos2.in.till.7")' in refusal
    assert (await old.publish("s"))["seq"] == 2
    await migrate.run("--ack-wait=0", "--leave-mqtt-messages")

    assert queued in (await migrate.run("--back", "--ack-wait=0", fails=True)).text
    assert (await new.publish("s"))["seq"] == 3
    await new.api("CONSUMER.DELETE.$MQTT_msgs.absent")
    await migrate.run("--back")
    assert (await old.publish("s"))["seq"] == 4


@pytest.mark.parametrize("release", ["2.10", "2.15"])
async def test_large_messages_move_through_a_leafnode(originals, fleet, tmp_path, release):
    listen = originals.addresses("hub")["hub"]
    originals.start("hub", f'leafnodes {{ listen: "{listen}" }}')
    config = originals.jetstream("site", "domain: site") + f'leafnodes {{ remotes: [{{ url: "nats://{listen}" }}] }}'
    originals.start("site", config, **{"executable": find_tool("nats-server-2.10")} if release == "2.10" else {})
    target = JetStreamCluster(fleet, 1).start()
    async with jetstream_client(originals["site"]) as old, jetstream_client(originals["hub"]) as hub:
        for name, retention in (("S", "limits"), ("JOBS", "workqueue")):
            await old.create_stream(name, retention=retention)
            await old.create_consumer(name, "worker")
            await old.publish(f"{name}.a", os.urandom(900_000))
        await eventually(lambda: hub.is_available(domain="site"), within_s=30)
        await migration(originals["hub"], fleet["n1"], tmp_path).run("--from-domain=site")
        async with target.client() as new:
            assert await contents(new, ["S", "JOBS"]) == await contents(old, ["S", "JOBS"])
    assert "Leafnode connection closed" not in originals["hub"].log_text()


async def test_all_accounts_move_in_one_run(originals, fleet, tmp_path):
    users = "".join(f"{name} {{ jetstream: enabled, users: [{{user: {name}, password: {name}}}] }}\n" for name in "abc")
    for servers in (originals, fleet):
        servers.start("n1", f"accounts {{ {users} }}\n{servers.jetstream('n1')}")
    for name in "ab":
        async with jetstream_client(originals["n1"], name) as old:
            await old.create_stream("S")
            await old.publish("S.a", name.encode())
    logins = {name: {side: {"user": name, "password": name} for side in ("from", "to")} for name in "abc"}
    flags = ["migrate", "--from", url(originals["n1"]), "--to", url(fleet["n1"]), "--accounts=accounts.json", "--json"]
    migrate = Tool(find_natsfleet(), home=tmp_path, base_args=flags)
    (tmp_path / "accounts.json").write_text(json.dumps(logins | {"b": logins["b"] | {"from": logins["a"]["from"]}}))
    assert "the same account on the source" in (await migrate.run(fails=True)).text
    (tmp_path / "accounts.json").write_text(json.dumps(logins), encoding="utf-8-sig")
    result = json.loads((await migrate.run()).out)
    assert {name: len(streams) for name, streams in result["accounts"].items()} == {"a": 1, "b": 1, "c": 0}
    for name in "ab":
        async with jetstream_client(fleet["n1"], name) as new:
            assert await read_payloads(new, "S") == [name.encode()]


async def test_way_back_keeps_what_was_written_since(originals, fleet, tmp_path):
    source, target = start_release(originals, "2.15"), JetStreamCluster(fleet, 1).start()
    migrate = migration(source, fleet["n1"], tmp_path)
    async with jetstream_client(source) as old, target.client() as new:
        await fill_samples(old)
        await migrate.run("--copy-only")
        assert "is not finished" in (await migrate.run("--back", fails=True)).text
        await migrate.run("--ack-wait=0")
        await new.publish("$KV.settings.1", b"newer")
        await new.create_stream("LATER")
        await new.publish("LATER.a")
        expected = await contents(new, (*STREAMS, "LATER"), recount=True)
        async with migrate.running("--back", "--ack-wait=0") as killed:
            await eventually(lambda: "Verifying" in killed.text(), within_s=60)
        # The options of the way there may name more replicas than the original server has.
        await migrate.run("--back", "--ack-wait=0", "--replicas=3")
        for message in expected["ALL"][2].values():
            headers, count = re.subn(rb"( > > sealed) \w+", rb"\1", b64decode(message["hdrs"]))
            message["hdrs"] = b64encode(headers).decode()
            assert count == 1, "the origin's identity is all that the way back drops"
        assert await contents(old, expected, recount=True) == expected
        assert b"503" in (await new.request("orders.1")).header
        assert sequences(await fetch(old, "ORDERS", "worker", 3)) == [6, 8, 9]
        assert [(await old.publish(subject))["seq"] for subject in ("orders.1", "unused", "LATER.a")] == [11, 1, 2]
        for stream in ("ALL", "COPY"):
            await old.wait_for_messages(stream, 11)


async def test_way_back_replaces_no_stream_of_another_origin(pair):
    old, new, migrate = pair
    await new.create_stream("S", subjects=["s"])
    assert "is not the migrated copy" in (await migrate.run("--back", fails=True)).text
    assert [(await js.publish("s"))["seq"] for js in (old, new)] == [2, 1]
