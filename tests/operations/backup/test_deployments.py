"""Backups of whole deployments: the grant, clusters, the resolver's JWTs, and the commands of the how-to."""

import os
import re
import time
from pathlib import Path

import pytest
import trio

from tests.kit import jwts
from tests.kit.console import problems, until_problem
from tests.kit.dead_letters import read_payloads
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_block
from tests.kit.restricted_reads import users
from tests.kit.s3_server import BUCKET
from tests.kit.servers import REPOSITORY, find_natsfleet
from tests.kit.tools import Tool
from tests.operations.backup.commands import ACCOUNTS, ODD_ACCOUNT, Commands, publish_random
from tests.operations.samples import HOUR_NS, contents, fetch, url
from tests.topology.layouts import Operator

PAGE = (REPOSITORY / "docs/howto/back-up-and-restore.md").read_text()


async def set_grant(fleet, grant):
    count = fleet["n1"].log_text().count("Reloaded server configuration")
    fleet.reload("n1", f"server_name: n1\n{ACCOUNTS}{fleet.jetstream('n1')}fleet {{ backup_grant: {grant} }}")
    await eventually(lambda: fleet["n1"].log_text().count("Reloaded server configuration") > count)


async def test_system_account_needs_the_grant(fleet, commands, js):
    await js.create_stream("S")
    await js.publish("S.a", b"private")
    assert "reaches only account APP" in await commands.refusal("backup", "--all-accounts")
    commands.user = "sys"
    async with jetstream_client(fleet["n1"], "sys") as system:

        async def refusal(call):
            return (await system.api_unchecked(f"ACCOUNT.BACKUP.APP.{call}", view="messages"))["error"]["description"]

        assert "`fleet { backup_grant: read }`" in await commands.refusal("backup", "--all-accounts")
        assert "n1 lacks it" in await refusal("STREAM.EXPORT.S")
        await set_grant(fleet, "read")
        assert "add --all-accounts" in await commands.refusal("backup")
        assert 'no account "OTHER"' in await commands.refusal("backup", "--account=OTHER")
        assert (await commands.run("backup", "--all-accounts"))["messages"] == 1
        assert "`fleet { backup_grant: restore }`" in await commands.refusal("restore", "--replace")
        assert "n1 lacks it" in await refusal("STREAM.DELETE.S")
        await set_grant(fleet, "restore")
        assert "does not include this request" in await refusal("STREAM.PURGE.S")
        await commands.run("restore", "--replace")
        await set_grant(fleet, "none")
        assert "n1 lacks it" in await refusal("STREAM.EXPORT.S")
    assert await read_payloads(js, "S") == [b"private"]


async def test_grant_is_not_for_other_accounts(fleet):
    """Not even for one that imports the system account's API."""
    fleet.start(
        "n1",
        """accounts {
          APP { jetstream: enabled, users: [{user: app, password: app}] }
          GUEST {
            jetstream: enabled, users: [{user: guest, password: guest}]
            imports: [{service: {account: SYS, subject: "$JS.API.ACCOUNT.>"}, to: "SYS.ACCOUNT.>"}]
          }
          SYS { users: [{user: sys, password: sys}], exports: [{service: "$JS.API.ACCOUNT.>"}] }
        }
        system_account: SYS, fleet { backup_grant: restore }
        """
        + fleet.jetstream("n1"),
    )
    async with jetstream_client(fleet["n1"], "guest") as guest, jetstream_client(fleet["n1"], "sys") as system:
        assert (await system.api("ACCOUNT.BACKUP.APP.STREAM.NAMES"))["total"] == 0
        for prefix in ("$JS.API", "SYS"):
            await guest.send(f"{prefix}.ACCOUNT.BACKUP.APP.STREAM.CREATE.S", b'{"name":"S"}')
        await guest.create_stream("OWN")
        assert (await system.api("ACCOUNT.BACKUP.APP.STREAM.NAMES"))["total"] == 0


async def test_system_account_sees_no_payload_of_an_accounts_own_backup(commands, js):
    await js.create_stream("S")
    await js.publish("S.a", b"private")
    async with jetstream_client(commands.server, "sys") as system:
        await system.client.subscribe("$JS.>")
        await system.client.ping_pong()
        await commands.run("backup")
        await commands.run("restore", "--replace")
        await js.create_stream("LAST")
        seen = [await system.client.expect_message()]
        while seen[-1].subject != "$JS.API.STREAM.CREATE.LAST":
            seen.append(await system.client.expect_message())
    assert "$JS.API.STREAM.EXPORT.S" in {message.subject for message in seen}
    assert not any(b"private" in message.payload for message in seen)


async def test_restricted_reader_cannot_back_up(fleet, tmp_path):
    config = f"accounts {{ APP {{ jetstream: enabled, {users()} }} }}\nfleet {{ restrict_reads: APP }}\n"
    fleet.start("n1", config + fleet.jetstream("n1"))
    commands = Commands(tmp_path, fleet["n1"], user="reader")
    async with jetstream_client(fleet["n1"], "admin") as js:
        await js.create_stream("S")
        await js.publish("S.closed", b"private")
    assert "a backup needs permission to subscribe to all" in await commands.refusal("backup")
    assert not commands.chunks()
    commands.user = "admin"
    assert (await commands.run("backup"))["messages"] == 1


async def test_names_never_become_paths(fleet, commands, js):
    name = "größe:\x1b[2J$(x)%2F" + "n" * 200
    async with jetstream_client(fleet["n1"], "odd") as odd:
        await odd.create_stream(name, subjects=["a"])
        await odd.create_consumer(name, "~con")
        await odd.publish("a", b"odd")
        await js.create_stream("S")
        await set_grant(fleet, "restore")
        commands.user = "sys"
        await commands.run("backup", "--all-accounts")
        result = await commands.run("restore", "--replace", f"--account={ODD_ACCOUNT}")
        assert [(each["account"], each["stream"]) for each in result["streams"]] == [(ODD_ACCOUNT, name)]
        assert "\x1b" not in result["text"] + (await commands.run("list", "--run=1"))["text"]
        assert await read_payloads(odd, name) == [b"odd"]
    for path in (path for path in commands.folder.rglob("*") if path.is_file()):
        assert re.fullmatch(r"natsfleet-backup\.json|(runs|data)/[0-9a-f/]+", str(path.relative_to(commands.folder)))
    commands.user = "app"
    assert "choose one with --account" in await commands.refusal("restore")
    await commands.run("restore", f"--account={ODD_ACCOUNT}")
    assert await read_payloads(js, name) == [b"odd"]


@pytest.mark.parametrize("place", ["directory", "s3"])
async def test_killed_backup_resumes_and_restores_a_cluster_onto_empty_nodes(request, fleet, tmp_path, place):
    cluster, names = JetStreamCluster(fleet), ["LARGE", "JOBS", "MEMORY"]
    await cluster.start(more="fleet { backup_grant: restore }").wait_healthy()
    s3 = request.getfixturevalue("s3") if place == "s3" else None
    location = f"s3://{BUCKET}/{tmp_path.name}" if s3 else "backup"
    commands = Commands(tmp_path, fleet["n2"], user="sys", location=location, environment=s3 and s3.environment)

    def has_checkpoint():
        if s3 is None:
            return (commands.folder / "checkpoint").exists()
        return any(each["path"].endswith("checkpoint") for each in s3.bucket.list(tmp_path.name).collect())

    async def describe():
        async with cluster.client("n3") as js:
            infos = [await js.api(f"CONSUMER.INFO.{name}.worker") for name in names]
            marks = [each[mark] for each in infos for mark in ("delivered", "ack_floor")]
            return await contents(js, names), [(mark["consumer_seq"], mark["stream_seq"]) for mark in marks]

    async with cluster.client() as js:
        for name, config in zip(names, ({}, {"retention": "workqueue"}, {"storage": "memory"}), strict=True):
            await js.create_stream_when_ready(name, num_replicas=3, **config)
            await js.create_consumer(name, "worker", ack_wait=HOUR_NS)
            await publish_random(js, f"{name}.a", 6, size=100)
            for message in (await fetch(js, name, "worker", 5))[::2]:
                await js.ack(message)
        await publish_random(js, "LARGE.a", 150)
        async with commands.tool.running(*commands.arguments("backup", "--all-accounts")):
            await eventually(has_checkpoint, within_s=60)
        assert "no finished run" in await commands.refusal("restore")
        await js.api("STREAM.MSG.DELETE.LARGE", seq=8)
        await js.api("STREAM.LEADER.STEPDOWN.LARGE")
    result = await commands.run("backup", "--all-accounts")
    assert "Resuming" in result["text"] and result["received_bytes"] < 120_000_000
    expected = await describe()
    cluster.wipe(*cluster.names)
    await cluster.start(more="fleet { backup_grant: restore }").wait_healthy()
    commands.server = fleet["n1"]
    await commands.run("restore")
    await cluster.wait_healthy()
    assert await describe() == expected
    async with cluster.client() as js:
        assert len((await js.api("STREAM.INFO.LARGE"))["cluster"]["replicas"]) == 2


async def test_offline_stream_keeps_its_previous_copy_and_fails_the_run(fleet, tmp_path):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("SAFE", num_replicas=3)
        host = (await js.create_stream("ALONE"))["cluster"]["leader"]
        await js.publish("ALONE.a")
    other = next(name for name in cluster.names if name != host)
    commands = Commands(tmp_path, fleet[other])
    await commands.run("backup")
    await cluster.stop(host)
    async with cluster.client(other) as js:
        await js.wait_for_stream_interest("SAFE.a")
        await js.publish("SAFE.a")
    result = await commands.run("backup", fails=True)
    (failure,) = result["failures"]
    assert failure.startswith("APP > ALONE") and "offline" in failure
    streams = (await commands.run("list", "--run=2"))["runs"][0]["streams"]
    assert {each["stream"]: each["messages"] for each in streams} == {"SAFE": 1, "ALONE": 1}


async def test_jwts_and_their_streams_are_restored_onto_empty_nodes(fleet, tmp_path):
    operator, idle, natsfleet = Operator(tmp_path), jwts.Issuer("account"), Tool(find_natsfleet(), home=tmp_path)
    system, app = (operator.login(each)["user_credentials"] for each in (operator.system, operator.app))
    idle_jwt = jwts.account_jwt(idle, operator.key, name="IDLE")

    def start(*names):
        routes = fleet.addresses(*names)
        for name, listen in routes.items():
            block = fleet.secured_cluster(name, cluster="C", listen=listen, routes=routes.values())
            config = operator.config(name, preload_app=False) + fleet.jetstream(name) + block
            fleet.start(name, config + "fleet { backup_grant: restore }")
        return fleet[names[0]]

    async def nats(server, creds, *arguments):
        return (await Tool("nats", home=tmp_path).run("-s", url(server), "--creds", creds, *arguments)).out

    async def wait_for_leader(server):
        request = ["request", "--raw", "$JS.API.ACCOUNT.BACKUP", ""]

        async def has_answer():
            return "accounts" in await nats(server, system, *request)

        await eventually(has_answer, within_s=60)

    old = start("a1", "a2")
    await wait_for_leader(old)
    for jwt in (operator.app_jwt, idle_jwt):
        assert "jwt updated" in await nats(old, system, "request", "--raw", "$SYS.REQ.CLAIMS.UPDATE", jwt)
    await nats(old, app, "kv", "add", "settings", "--replicas=2")
    await nats(old, app, "kv", "put", "settings", "colour", "red")
    flags = ["backup", "--creds", system, "--server"]
    assert "3 JWTs" in (await natsfleet.run("backup", *flags, url(old), "--all-accounts")).out
    for name in ("a1", "a2"):
        fleet.kill(name)
    new = start("b1", "b2")
    await wait_for_leader(new)
    await natsfleet.run("restore", *flags, url(new))
    assert await nats(new, app, "kv", "get", "settings", "colour", "--raw") == "red"
    assert (tmp_path / "jwt-b2" / f"{idle.public}.jwt").read_text() == idle_jwt

    newer = operator.key.issue(idle.public, {"type": "account", "version": 2}, iat=int(time.time()) + 1)
    assert "jwt updated" in await nats(new, system, "request", "--raw", "$SYS.REQ.CLAIMS.UPDATE", newer)
    assert "keeps its newer JWT" in (await natsfleet.run("restore", *flags, url(new), "--skip-existing")).out
    assert (tmp_path / "jwt-b1" / f"{idle.public}.jwt").read_text() == newer


async def test_mqtt_sessions_and_retained_messages_are_restored(fleet, tmp_path, mqtt5):
    for name in ("old", "new"):
        fleet.start(name, fleet.jetstream(name) + mqtt_block())
    device = await mqtt5(fleet["old"], "device", SessionExpiryInterval=600)
    await device.subscribe("commands/#", 1)
    await device.disconnect()
    await (await mqtt5(fleet["old"])).publish("commands/a", "queued", 1, retain=True)
    await Commands(tmp_path, fleet["old"], user="").run("backup")
    await Commands(tmp_path, fleet["new"], user="").run("restore")
    device, other = await mqtt5(fleet["new"], "device", clean=False), await mqtt5(fleet["new"])
    assert device.session_present and await device.payloads(1) == [b"queued"]
    await other.subscribe("commands/+")
    assert await other.payloads(1) == [b"queued"]


async def test_commands_of_the_how_to(fleet, s3, tmp_path):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1") + PAGE.split("```text\n")[2].split("```")[0])
    variables = s3.environment | {
        "PATH": f"{Path(find_natsfleet()).parent}:{os.environ['PATH']}",
        "NATS_URL": url(fleet["n1"], "app"),
        "SYSTEM_URL": url(fleet["n1"], "sys"),
    }

    async def run_section(title):
        script = PAGE.split(f"## {title}\n")[1].split("```sh\n")[1].split("```")[0]
        command = ["sh", "-ec", f"exec 2>&1\n{script}"]
        result = await trio.run_process(command, env=variables, cwd=tmp_path, capture_stdout=True, check=False)
        assert result.returncode == 0, result.stdout.decode()
        return result.stdout.decode()

    async with jetstream_client(fleet["n1"], "app") as js:
        await js.create_stream("ORDERS")
        await js.publish("ORDERS.a", b"saved")
        assert "Run 1 is intact" in await run_section("Back up an account")
        await js.publish("ORDERS.a", b"mistake")
        await run_section("Restore")
        assert await read_payloads(js, "ORDERS") == [b"saved"]
        await run_section("Look at old data")
        assert await read_payloads(js, "ORDERS_OLD") == [b"saved"]
        await js.api("STREAM.DELETE.ORDERS_OLD")
        assert "Removing no run" in await run_section("Remove old runs")
        assert "1 message" in await run_section("Back up all accounts to S3, encrypted")
        await js.api("STREAM.DELETE.ORDERS")
        await set_grant(fleet, "restore")
        await run_section("Restore all accounts")
        assert await read_payloads(js, "ORDERS") == [b"saved"]
    assert PAGE.count("```sh\n") == 6


async def test_age_of_the_last_backup_is_a_metric_and_a_problem(fleet, tmp_path):
    cluster = JetStreamCluster(fleet).start(more='fleet { backup_interval: "1s" }')
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", num_replicas=3)
    problem = await until_problem(fleet["n2"], "BackupOverdue")
    assert problem["account"] == "APP" and "no backup" in problem["cause"]
    assert "natsfleet_backup_age_seconds{" not in (await get(fleet["n3"], "/metrics")).text
    await Commands(tmp_path, fleet["n1"]).run("backup")
    await cluster.stop(*cluster.names)
    await cluster.start(more='fleet { backup_interval: "1h" }').wait_healthy()
    metrics = (await get(fleet["n3"], "/metrics")).text
    labels = '{account="APP",account_id="APP"}'
    assert 0 < float(re.search(rf"natsfleet_backup_age_seconds{labels} (\S+)", metrics)[1]) < 600
    assert f"natsfleet_backup_overdue{labels} 0" in metrics and not await problems(fleet["n2"], "BackupOverdue")
