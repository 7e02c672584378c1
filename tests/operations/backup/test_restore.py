"""What the server can hold, a restore brings back, and it removes nothing live until the replacement is verified."""

import json
import signal

import pytest
import trio

from natsfleet.shared.backup.plans import name_replacement
from tests.kit.dead_letters import create_streams, read_payloads, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.small_disks import small_disk
from tests.operations.backup.commands import Commands, flip_bit, publish_random
from tests.operations.samples import HOUR_NS, contents, fetch, sequences

SECOND_NS = 10**9


def accounts(limits="", *, others=("OTHER",)):
    more = "".join(f"{name} {{ jetstream: enabled, users: [{{user: {name}, password: {name}}}] }}\n" for name in others)
    return f"""accounts {{
      APP {{ jetstream {{ {limits} }}, users: [{{user: app, password: app}}] }}
      SYS {{ users: [{{user: sys, password: sys}}] }}
      {more}
    }}
    system_account: SYS, fleet {{ backup_grant: restore }}
    """


def start(fleet, tmp_path, name, limits="", *, jetstream="", **options):
    fleet.start(name, accounts(limits, **options) + fleet.jetstream(name, jetstream))
    return Commands(tmp_path, fleet[name])


async def names(js):
    return (await js.api("STREAM.NAMES"))["streams"] or []


async def configs(js, streams):
    found = [(await js.api(f"STREAM.INFO.{name}"))["config"] for name in streams]
    return found + [each["config"] for name in streams for each in (await js.api(f"CONSUMER.LIST.{name}"))["consumers"]]


async def refusals(commands, *flags):
    """Return the causes by stream. A dry run must give the same ones."""
    dry, real = [(await commands.run("restore", *flags, *more, fails=True))["failures"] for more in (["--dry-run"], [])]
    assert dry == real
    return {each["stream"]: each["cause"] for each in real}


async def test_states_that_no_create_could_reach(fleet, tmp_path):
    commands = start(fleet, tmp_path, "old")
    async with jetstream_client(fleet["old"], "app") as js:
        await create_streams(js)
        await js.api("STREAM.DELETE.DEAD")
        await js.create_stream("ORIGIN", max_msg_size=100)
        await js.api("STREAM.CREATE.MIRROR", name="MIRROR", mirror={"name": "ORIGIN"}, max_msg_size=100)
        await js.create_consumer("ORIGIN", "push", deliver_subject="captured", filter_subject="x", max_ack_pending=5000)
        await js.create_consumer("ORIGIN", "pull", max_batch=100)
        await js.publish("ORIGIN.a")
        changes = {"max_msg_size": 1000, "first_seq": 500, "max_consumers": 1, "allow_direct": True}
        await js.api("STREAM.UPDATE.ORIGIN", name="ORIGIN", subjects=["ORIGIN.>", "captured"], **changes)
        await js.create_stream("SEALED", allow_msg_counter=True)
        await js.api("STREAM.UPDATE.SEALED", name="SEALED", subjects=["SEALED.>"], allow_msg_counter=True, sealed=True)
        await js.wait_for_messages("MIRROR", 1)
        streams = await names(js)
        expected = await configs(js, streams), await contents(js, streams)
    await commands.run("backup")
    limits = "limits { max_request_batch: 5 }"
    commands = start(fleet, tmp_path, "new", "max_consumers: 1, max_ack_pending: 10, max_streams: 4", jetstream=limits)
    async with jetstream_client(fleet["new"], "app") as js:
        for flags in ([], ["--replace"]):
            await commands.run("restore", *flags)
            assert (await configs(js, streams), await contents(js, streams)) == expected


async def test_limits_of_an_account_bind_its_users_and_not_the_system_account(fleet, tmp_path):
    commands = start(fleet, tmp_path, "old")
    async with jetstream_client(fleet["old"], "app") as js:
        for name in "ABCD":
            await js.create_stream(name, max_bytes=100_000 if name == "A" else -1)
        await publish_random(js, "B.a", 2, size=40_000)
    await commands.run("backup")
    commands = start(fleet, tmp_path, "new", "max_streams: 1, max_file: 50000")
    causes = await refusals(commands)
    assert "insufficient storage" in causes.pop("A") and "the account has 50000 of 50000 left" in causes.pop("B")
    assert causes.keys() == {"D"} and "maximum number of streams" in causes["D"]
    commands.user = "sys"
    result = await commands.run("restore", "--skip-existing")
    assert [each["stream"] for each in result["streams"] + result["kept"]] == ["A", "B", "D", "C"]


@pytest.mark.parametrize("limits", ["max_payload: 64KB", "max_msgs_per_sec: 20, over_rate: refuse"])
async def test_limits_of_a_connection_only_slow_a_restore(fleet, tmp_path, limits):
    commands = start(fleet, tmp_path, "old")
    async with jetstream_client(fleet["old"], "app") as js:
        for name in "ABCDEF":
            await js.create_stream(name)
            await publish_random(js, f"{name}.a", 4, size=300_000)
    await commands.run("backup")
    config = accounts().replace("APP {", f"APP {{ limits {{ {limits} }},")
    fleet.start("new", config + fleet.jetstream("new"))
    commands.server = fleet["new"]
    for flags in (["--dry-run"], [], ["--replace"]):
        result = await commands.run("restore", *flags)
    assert [each["messages"] for each in result["streams"]] == [4] * 6


async def test_dead_letters_stay_if_their_stream_is_not_replaced(commands, js):
    await create_streams(js)
    await js.publish("JOBS.a")
    await commands.run("backup")
    flip_bit(commands.chunks()[0])
    await js.publish("DEAD.a", b"the only copy")
    causes = await refusals(commands, "--replace")
    assert "is damaged" in causes["JOBS"] and "may have moved to it from APP > JOBS" in causes["DEAD"]
    assert await names(js) == ["DEAD", "JOBS"] and await read_payloads(js, "DEAD") == [b"the only copy"]


async def test_copy_that_is_lost_before_the_swap_replaces_nothing(commands, js):
    """SMALL is filled first. Its copy loses a message while the restore fills the other stream."""
    for name, count in (("SMALL", 2), ("VAST", 60)):
        await js.create_stream(name)
        await publish_random(js, f"{name}.a", count)
    await commands.run("backup")
    await js.publish("SMALL.a")

    async def is_loading():
        return (await js.try_api(f"STREAM.INFO.{name_replacement('VAST')}")).get("state", {}).get("messages")

    async with commands.tool.running(*commands.arguments("restore", "--replace")) as running:
        await eventually(is_loading, within_s=60)
        await js.api(f"STREAM.MSG.DELETE.{name_replacement('SMALL')}", seq=1, no_erase=True)
        assert await trio.to_thread.run_sync(running.process.wait) == 1
    assert await names(js) == ["SMALL", "VAST"] and (await js.state("SMALL"))["messages"] == 3


async def test_backup_keeps_the_copy_of_a_stream_that_awaits_its_replacement(commands, js):
    for name in "AS":
        await js.create_stream(name)
    await publish_random(js, "S.a", 60)
    await commands.run("backup")

    async def is_loading():
        return (await js.try_api(f"STREAM.INFO.{name_replacement('S')}")).get("state", {}).get("messages")

    async with commands.tool.running(*commands.arguments("restore", "--replace")) as running:
        await eventually(is_loading, within_s=60)
        running.process.send_signal(signal.SIGTERM)
        assert await trio.to_thread.run_sync(running.process.wait) == 143
    await js.api("STREAM.DELETE.S")
    result = await commands.run("backup", fails=True)
    assert result["messages"] == 60 and "S: a restore has yet to finish it" in result["failures"][0]
    assert "add --run 1 to resume it" in await commands.refusal("restore", "--replace")
    assert "Resuming" in (await commands.run("restore", "--replace", "--run=1"))["text"]
    assert (await js.state("S"))["messages"] == 60


async def test_one_bad_stream_or_account_stops_no_other(fleet, tmp_path):
    commands = start(fleet, tmp_path, "old", others=("OTHER", "GONE"))
    for user in ("app", "OTHER", "GONE"):
        async with jetstream_client(fleet["old"], user) as js:
            await js.create_stream("S")
    commands.user = "sys"
    async with jetstream_client(fleet["old"], "app") as js:
        await js.create_stream("DAMAGED")
        await js.publish("DAMAGED.a")
    await commands.run("backup", "--all-accounts")
    flip_bit(commands.chunks()[0])
    commands.server = start(fleet, tmp_path, "new").server
    causes = await refusals(commands)
    assert "is damaged" in causes["DAMAGED"] and 'there is no account "GONE"' in causes["S"]
    for user in ("app", "OTHER"):
        async with jetstream_client(fleet["new"], user) as js:
            assert await names(js) == ["S"] and "seq" in await js.publish("S.a")


async def test_removed_account_keeps_its_copy_and_fails_no_backup(fleet, tmp_path):
    commands = start(fleet, tmp_path, "n1")
    for user in ("app", "OTHER"):
        async with jetstream_client(fleet["n1"], user) as js:
            await js.create_stream("S")
    commands.user = "sys"
    await commands.run("backup", "--all-accounts")
    fleet.kill("n1")
    commands.server = start(fleet, tmp_path, "n1", others=()).server
    result = await commands.run("backup", "--all-accounts")
    assert result["streams"] == 2 and "account OTHER keeps its previous copy" in result["text"]


@pytest.mark.parametrize("limit", ["account", "server", "disk"])
async def test_replacement_that_does_not_fit_beside_the_live_stream_needs_a_flag(fleet, tmp_path, limit):
    (store := fleet.folder / "n1").mkdir(exist_ok=True)
    with small_disk(store, megabytes=56 if limit == "disk" else 512):
        jetstream = f"max_file_store: {'30MB' if limit == 'server' else '1GB'}"
        commands = start(fleet, tmp_path, "n1", "max_file: 30MB" * (limit == "account"), jetstream=jetstream)
        async with jetstream_client(fleet["n1"], "app") as js:
            await js.create_stream("S")
            await publish_random(js, "S.a", 20)
            await commands.run("backup")
            await js.publish("S.a")
            assert "add --delete-first" in (await refusals(commands, "--replace"))["S"]
            assert await names(js) == ["S"] and (await js.state("S"))["messages"] == 21
            await commands.run("restore", "--replace", "--delete-first")
            assert (await js.state("S"))["messages"] == 20
        fleet.kill("n1")


@pytest.mark.parametrize("count", [1, 3])
async def test_live_stream_serves_until_its_replacement_is_swapped_in(fleet, tmp_path, count):
    """The restore is killed, and the nodes restart, while the replacement is half full."""
    cluster = JetStreamCluster(fleet, count).start()
    await cluster.wait_healthy()
    commands, staged = Commands(tmp_path, fleet["n1"]), name_replacement("S")
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", num_replicas=count, allow_direct=True)
        await js.create_consumer("S", "worker", ack_wait=HOUR_NS)
        await publish_random(js, "S.a", 60)
        await commands.run("backup")

        async def is_loading():
            return (await js.try_api(f"STREAM.INFO.{staged}")).get("state", {}).get("messages")

        async with commands.tool.running(*commands.arguments("restore", "--replace")) as running:
            await eventually(is_loading, within_s=60)
            running.process.send_signal(signal.SIGSTOP)
        assert (await js.publish("S.a"))["seq"] == 61 and sequences(await fetch(js, "S", "worker", 1)) == [1]
        assert (await js.api("STREAM.NAMES", subject="S.a"))["streams"] == ["S"]
        await js.expect_api_error(f"STREAM.UPDATE.{staged}", 10069, name=staged)
        assert (await Commands(tmp_path, fleet["n1"], location="other").run("backup"))["streams"] == 1
    for name in cluster.names:
        fleet.kill(name)
    await cluster.start().wait_healthy()
    commands.server = fleet["n1"]
    assert "Resuming" in (await commands.run("restore", "--replace"))["text"]
    for seq in (61, 62):
        async with cluster.client() as js:
            await js.wait_for_stream_interest("S.a")
            await js.wait_for_consumer_interest("S", "worker")
            assert await names(js) == ["S"] and await js.publish("S.a") == {"stream": "S", "seq": seq}
            (message,) = await fetch(js, "S", "worker", 1)
            assert message.reply.startswith(f"$JS.ACK.S.worker.1.{seq - 60}.")
            await js.ack(message)
            assert b"Nats-Stream: S\r\n" in (await js.request("$JS.API.DIRECT.GET.S", b'{"seq":61}')).header
            await js.expect_api_error(f"STREAM.INFO.{staged}", 10059)
        await cluster.stop(*cluster.names)
        await cluster.start().wait_healthy()


async def test_stream_on_a_lost_node_is_replaced(fleet, tmp_path):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("FIRST", num_replicas=3)
        host = (await js.create_stream("S"))["cluster"]["leader"]
        await js.publish("S.a", b"saved")
    other = next(name for name in cluster.names if name != host)
    await (commands := Commands(tmp_path, fleet[other])).run("backup")
    await cluster.stop(host)
    assert "S exists but does not answer" in (await commands.run("restore", "--replace"))["text"]
    await cluster.start(host).wait_healthy()
    async with cluster.client(host) as js:
        assert await read_payloads(js, "S") == [b"saved"]


async def test_streams_that_have_swapped_their_subjects_are_replaced(commands, js):
    for name in "ABC":
        await js.create_stream(name, subjects=[name.lower()])
    await commands.run("backup")
    await js.api("STREAM.DELETE.C")
    for name, subjects in (("A", ["other"]), ("B", ["a"]), ("A", ["b", "c"])):
        await js.api(f"STREAM.UPDATE.{name}", name=name, subjects=subjects)
    assert 'those of the stream "B"' in (await refusals(commands, "--replace", "--stream=A"))["A"]
    await commands.run("restore", "--replace")
    assert [(await js.publish(subject))["stream"] for subject in "abc"] == list("ABC")


async def test_stream_that_is_to_be_replaced_takes_no_restored_message(commands, js):
    """The live version of ALL has room, and would drain the restored queue if it were still there."""
    await js.create_stream("QUEUE", retention="workqueue")
    sourcing = {"name": "ALL", "sources": [{"name": "QUEUE"}]}
    await js.api("STREAM.CREATE.ALL", **sourcing, max_msgs=1, discard="new")
    for payload in (b"1", b"2", b"3"):
        await js.publish("QUEUE.a", payload)
    await js.wait_for_messages("ALL", 1)
    await commands.run("backup")
    await js.api("STREAM.UPDATE.ALL", **sourcing)
    text = (await commands.run("restore", "--replace"))["text"]
    assert text.index("Deleting APP > ALL") < text.index("APP > QUEUE is active")
    await js.api("STREAM.UPDATE.ALL", **sourcing)
    await js.wait_for_messages("ALL", 3)
    assert await read_payloads(js, "ALL") == [b"1", b"2", b"3"]


async def back_up_before_timers_expire(commands, js):
    """Back up an idle consumer and a message that both expire. Return their lifetime, which is longer on a slow machine."""
    for lifetime_ns in (5 * SECOND_NS, 15 * SECOND_NS, 45 * SECOND_NS):
        await js.create_stream("A", retention="interest", allow_msg_ttl=True)
        await js.create_stream("CLOCK", max_age=lifetime_ns)
        await js.create_consumer("A", "idle", inactive_threshold=lifetime_ns)
        await js.publish("A.a", b"stays")
        await js.publish("CLOCK.a")
        await commands.run("backup")
        if (await js.state("CLOCK"))["messages"] == (await js.state("A"))["consumer_count"] == 1:
            return lifetime_ns
        await js.api("STREAM.DELETE.A")
        await js.api("STREAM.DELETE.CLOCK")
    raise AssertionError("a backup of two messages took longer than 45 s")


async def test_no_timer_runs_while_a_stream_is_staged(commands, js):
    await js.create_stream("LARGE")
    await publish_random(js, "LARGE.a", 60)
    await commands.run("backup")  # so that the next run has little to copy
    lifetime_ns = await back_up_before_timers_expire(commands, js)
    async with jetstream_client(commands.server, "app") as other:
        for name in await names(other):
            await other.api(f"STREAM.DELETE.{name}")
        async with commands.tool.running(*commands.arguments("restore")) as running:
            await eventually(lambda: "[2/3]" in running.text(), within_s=60)
            running.process.send_signal(signal.SIGSTOP)
            await other.create_stream("LATER", max_age=lifetime_ns + SECOND_NS)
            await other.publish("LATER.a")
            await other.wait_for_messages("LATER", 0, within_s=90)
            assert (await other.state("CLOCK"))["messages"] == (await other.state("A"))["consumer_count"] == 1
            running.process.send_signal(signal.SIGCONT)
            assert await trio.to_thread.run_sync(running.process.wait, 60) == 0, running.text()
        assert "CLOCK is active; its limits have removed 1 message" in running.text()
        assert [each.payload for each in await fetch(other, "A", "idle", 1)] == [b"stays"]


async def test_longest_subject_is_restored(fleet, tmp_path):
    fleet.start("n1", accounts() + fleet.jetstream("n1") + "\nmax_control_line: 128KB")
    commands, subject = Commands(tmp_path, fleet["n1"]), "S.".ljust(65_535, "x")
    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("S")
        await js.create_consumer("S", "worker")
        assert (await js.publish(subject, b"kept"))["seq"] == 1
        await commands.run("backup")
        await commands.run("restore", "--replace")
        assert [(each.subject, each.payload) for each in await fetch(js, "S", "worker", 1)] == [(subject, b"kept")]


async def test_large_positions_and_initial_messages_are_restored(commands, js):
    await js.create_stream("S")
    for _ in range(2):
        await js.client.send(b"".join(b"PUB S.%d 0\r\n\r\n" % key for key in range(30_000)))
    await js.wait_for_messages("S", 60_000)
    await js.create_consumer(
        "S", "last", deliver_policy="last_per_subject", filter_subject="S.*", ack_wait=HOUR_NS, max_ack_pending=-1
    )
    await js.api("STREAM.MSG.DELETE.S", seq=59_000)
    await js.publish("S.29999")
    assert sequences(await fetch(js, "S", "last", 5000))[-1] == 35_000
    await commands.run("backup")
    await commands.run("restore", "--replace")
    info = await js.api("CONSUMER.INFO.S.last")
    assert (info["num_ack_pending"], info["num_pending"]) == (5000, 25_000)


async def test_last_per_subject_consumer_gets_no_old_revisions(commands, js):
    await js.create_stream("S")
    for subject in ("S.rare", *["S.often"] * 5):
        await js.publish(subject)
    await js.create_consumer("S", "last", deliver_policy="last_per_subject", filter_subject="S.*")
    await js.publish("S.often")
    await commands.run("backup")
    await commands.run("restore", "--replace")
    assert sequences(await fetch(js, "S", "last", 3)) == [1, 6, 7]


async def test_old_data_is_restored_beside_the_live_stream(commands, js):
    await create_streams(js, max_age=3 * SECOND_NS, republish={"src": "JOBS.>", "dest": "seen.>"})
    await js.publish("JOBS.a", b"old")
    await commands.run("backup")
    await js.wait_for_messages("JOBS", 0)
    assert "--as takes one stream, and 2 are selected" in await commands.refusal("restore", "--as=OLD")
    await commands.run("restore", "--stream=JOBS", "--as=OLD", "--keep-expired")
    assert (await js.publish("JOBS.a", b"new"))["stream"] == "JOBS"
    await respond(js, b"+ACK")
    info = await js.api("STREAM.INFO.OLD")
    assert (info["config"]["subjects"], info["state"]["consumer_count"]) == (["OLD"], 0)
    assert await read_payloads(js, "OLD") == [b"old"]


async def test_unfinished_stream_never_counts_as_one_that_exists(commands, js):
    for name in "AB":
        await js.create_stream(name)
        await js.publish(f"{name}.a", b"saved")
    await commands.run("backup")
    for name, marker in (("A", "restore of run 7, 0123"), ("B", "2026-01-01T00:00:00Z")):
        await js.api(f"STREAM.DELETE.{name}")
        await js.create_stream(name, metadata={"natsfleet.migrating": marker})
    assert "add --run 7 to resume it" in await commands.refusal("restore", "--skip-existing")
    assert "a migration has yet to finish" in (await refusals(commands, "--skip-existing", "--run=1"))["B"]
    assert await read_payloads(js, "A") == [b"saved"]


async def test_swap_needs_the_permission_to_delete(fleet, tmp_path):
    user = '{user: app, password: app, permissions: {publish: {deny: "$JS.API.STREAM.DELETE.S"}}}'
    fleet.start("n1", f"accounts {{ APP {{ jetstream: enabled, users: [{user}] }} }}\n{fleet.jetstream('n1')}")
    commands = Commands(tmp_path, fleet["n1"])
    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("S")
        await commands.run("backup")
        await js.publish("S.a", b"later")
        assert "may not publish to $JS.API.STREAM.DELETE.S" in (await refusals(commands, "--replace"))["S"]
        assert await names(js) == ["S"] and await read_payloads(js, "S") == [b"later"]


async def test_stream_stays_if_its_republish_is_not_permitted(fleet, tmp_path):
    user = '{user: app, password: app, permissions: {publish: {deny: "copy.>"}}}, {user: admin, password: admin}'
    fleet.start("n1", f"accounts {{ APP {{ jetstream: enabled, users: [{user}] }} }}\n{fleet.jetstream('n1')}")
    commands = Commands(tmp_path, fleet["n1"])
    async with jetstream_client(fleet["n1"], "admin") as js:
        await js.create_stream("S", republish={"src": "S.>", "dest": "copy.>"})
        await commands.run("backup")
        await js.publish("S.a", b"later")
        assert '"copy.>"' in (await refusals(commands, "--replace", "--delete-first"))["S"]
        assert await names(js) == ["S"] and await read_payloads(js, "S") == [b"later"]


@pytest.mark.parametrize("body", [b"{}", b"\x83\xa6offset\x00\xa5total\x01\xa4data\xc4\x01\xc1"])
async def test_invalid_plan_is_named(js, body):
    assert "invalid import request" in (await js.request("$JS.API.STREAM.PLAN", body)).json()["error"]["description"]
    response = await js.request("$JS.API.STREAM.DELETE.S", json.dumps({"replacement_created": "x"}).encode())
    assert "no such replacement" in response.json()["error"]["description"]
