"""The stored backup: its format, damage, encryption, locks and pruning, in a directory and in S3."""

import json
import os
import shutil
import signal
import time
from pathlib import Path

import pytest
import trio

from tests.kit.dead_letters import read_payloads, read_stream
from tests.kit.eventually import eventually
from tests.kit.ports import free_ports
from tests.kit.s3_server import BUCKET, SECRET_KEY
from tests.kit.small_disks import fill, small_disk
from tests.kit.wall_clocks import WallClock
from tests.operations.backup.commands import Commands, flip_bit, publish_random
from tests.operations.samples import contents, fetch, sequences, url

HEADER = "natsfleet-backup.json"


@pytest.fixture(params=["directory", "s3"])
def anywhere(request, commands, tmp_path):
    if request.param == "directory":
        return commands
    location = f"s3://{BUCKET}/{tmp_path.name}/größe 1/"
    return Commands(tmp_path, commands.server, location=location, environment=request.getfixturevalue("s3").environment)


async def back_up_twice(commands, js):
    await js.create_stream("S")
    for payload in (b"first secret", b"second secret"):
        await js.publish("S.a", payload)
        await commands.run("backup")


def unpack_format_1(commands, kind):
    shutil.unpack_archive(Path(__file__).with_name(f"format_1_{kind}.zip"), commands.folder)


def encrypt(commands, content=b"correct horse\n"):
    (commands.tool.home / "passphrase").write_bytes(content)
    commands.flags = ["--passphrase-file=passphrase"]


@pytest.mark.parametrize("kind", ["plain", "encrypted"])
async def test_format_1_is_restored_and_continued(commands, js, kind):
    """Never write these files again: they stand for the backups that users have."""
    unpack_format_1(commands, kind)
    if kind == "encrypted":
        encrypt(commands)
    assert (await commands.run("verify"))["runs"] == [1, 2]
    await commands.run("restore", "--run=1")
    assert await read_payloads(js, "S") == [b"1", b"2", b"3", b"4"]
    await commands.run("restore", "--replace")
    stored = await read_stream(js, "S")
    assert [(each.subject, each.payload) for each in stored] == [("S.a", b"%d" % seq) for seq in (1, 2, 4, 5)]
    assert stored[-1].header == b"NATS/1.0\r\nTag: last\r\n\r\n"
    info = await js.api("CONSUMER.INFO.S.worker")
    assert (info["ack_floor"]["stream_seq"], info["delivered"]["stream_seq"], info["num_ack_pending"]) == (1, 2, 1)
    assert sequences(await fetch(js, "S", "worker", 3)) == [2, 4, 5]
    await js.publish("S.new", b"6")
    await eventually(lambda: js.try_api("STREAM.MSG.GET.ALL", last_by_subj="S.new"), within_s=30)
    assert await read_payloads(js, "ALL") == [b"%d" % seq for seq in range(2, 7)]
    assert (await commands.run("backup"))["run"] == 3


async def test_unknown_format_version_is_refused(commands):
    unpack_format_1(commands, "plain")
    (commands.folder / HEADER).write_text('{"version": 2, "other": []}')
    before = {path: path.read_bytes() for path in commands.folder.rglob("*") if path.is_file()}
    for command in (["backup"], ["restore"], ["list"], ["verify"], ["prune", "--keep-last=1"]):
        assert "has format version 2" in await commands.refusal(*command)
    assert {path: path.read_bytes() for path in commands.folder.rglob("*") if path.is_file()} == before


DAMAGE = {
    "flipped": lambda path, other: flip_bit(path),
    "truncated": lambda path, other: path.write_bytes(path.read_bytes()[:-3]),
    "emptied": lambda path, other: path.write_bytes(b""),
    "swapped": lambda path, other: shutil.copy(other, path),
    "removed": lambda path, other: path.unlink(),
}


@pytest.mark.parametrize(
    ("damage", "is_encrypted"),
    [*((each, False) for each in DAMAGE), ("flipped", True), ("emptied", True), ("swapped", True)],
)
async def test_damaged_chunk_is_found_before_anything_is_replaced(commands, js, damage, is_encrypted):
    if is_encrypted:
        encrypt(commands)
    await back_up_twice(commands, js)
    first, second = commands.chunks()
    DAMAGE[damage](second, first)
    result = await commands.run("verify", fails=True)
    assert "Run 1 is intact" in result["text"]
    (problem,) = result["problems"]
    assert problem.startswith("run 2: APP > S: data/") and second.name in problem
    for flags in ([], ["--delete-first"]):
        assert second.name in await commands.refusal("restore", "--replace", *flags)
    assert await read_payloads(js, "S") == [b"first secret", b"second secret"]
    await commands.run("backup", *["--full"] * (damage == "flipped"))
    await commands.run("prune", "--remove=2")
    assert (await commands.run("verify"))["runs"] == [1, 3]


async def test_damaged_chunk_leaves_no_stream(commands, js):
    await back_up_twice(commands, js)
    await js.api("STREAM.DELETE.S")
    flip_bit(commands.chunks()[1])
    for flags in (["--dry-run"], []):
        assert "is damaged" in await commands.refusal("restore", *flags)
    assert (await js.api("STREAM.NAMES"))["total"] == 0
    await commands.run("restore", "--run=1")
    assert await read_payloads(js, "S") == [b"first secret"]


async def test_restore_to_a_time_skips_a_damaged_run(commands, js):
    await back_up_twice(commands, js)
    time = f"--time={(await commands.run('list'))['runs'][0]['finished']}"
    flip_bit(commands.folder / "runs/00000002")
    result = await commands.run("restore", time, "--replace")
    assert (result["run"], result["skipped_runs"]) == (1, [2])
    assert "skipping run 2" in result["text"] and "runs/00000002 is damaged" in result["text"]
    assert await read_payloads(js, "S") == [b"first secret"]
    assert "no intact run had finished by then" in await commands.refusal("restore", "--time=2001-01-01T00:00Z")
    flip_bit(commands.folder / "runs/00000001")
    assert "no intact run had finished by then" in await commands.refusal("restore", time)


async def test_damaged_manifest_or_header_is_named(commands, js):
    await back_up_twice(commands, js)
    flip_bit(commands.folder / "runs/00000002")
    assert "runs/00000002 is damaged" in (await commands.run("verify", fails=True))["problems"][0]
    for command in (["restore", "--replace"], ["list"], ["prune", "--keep-last=1"]):
        assert "runs/00000002 is damaged" in await commands.refusal(*command)
    assert len(commands.chunks()) == 2
    assert (await commands.run("backup"))["messages"] == 2
    await commands.run("prune", "--remove=2")
    await commands.run("verify")
    flip_bit(commands.folder / HEADER, -5)
    assert f"{HEADER} is damaged" in await commands.refusal("verify")
    (commands.folder / HEADER).unlink()
    assert "choose an empty location" in await commands.refusal("backup")


async def test_encrypted_backup_needs_its_passphrase(commands, js):
    encrypt(commands, "Größe 1\n".encode())
    await back_up_twice(commands, js)
    stored = b"".join(path.read_bytes() for path in commands.folder.rglob("*") if path.is_file())
    assert not any(text in stored for text in (b"secret", b"S.a", b"subjects"))
    assert not any(path.stat().st_mode & 0o077 for path in commands.folder.rglob("*"))
    for saved in (b"\xef\xbb\xbf" + "Größe 1\r\n".encode(), "Größe 1\r\n".encode("utf-16"), "Gro\u0308ße 1".encode()):
        encrypt(commands, saved)
        await commands.run("verify")
    for saved, cause in ((b"other", "passphrase is wrong"), (b"\r\n", "has no passphrase"), (b"\xe4", "not a text")):
        encrypt(commands, saved)
        for command in ("backup", "restore"):
            assert cause in await commands.refusal(command)
    commands.flags = []
    assert "is encrypted" in await commands.refusal("backup")
    commands.location = "plain"
    await commands.run("backup")
    encrypt(commands)
    assert "is not encrypted" in await commands.refusal("backup")


async def test_prune_keeps_what_the_kept_runs_need(anywhere, js):
    await js.create_stream("S", max_msgs=2)
    for number in range(4):
        await js.publish("S.a", b"%d" % number)
        await anywhere.run("backup")
    assert (await anywhere.run("prune", "--keep-within=1h", "--keep-last=1"))["removed_runs"] == []
    assert (await anywhere.run("prune", "--keep-last=1", "--dry-run"))["removed_runs"] == [1, 2, 3]
    assert "is the newest" in await anywhere.refusal("prune", "--remove=4")
    result = await anywhere.run("prune", "--keep-last=2")
    assert result["removed_runs"] == [1, 2] and "1 unused chunk" in result["text"]
    assert (await anywhere.run("verify"))["runs"] == [3, 4]
    await anywhere.run("restore", "--run=3", "--replace")
    assert await read_payloads(js, "S") == [b"1", b"2"]


async def test_prune_by_age_keeps_the_newest_run_and_foreign_files(commands):
    unpack_format_1(commands, "plain")
    (commands.folder / "data/notes.txt").write_text("not ours")
    assert (await commands.run("prune", "--keep-within=1s"))["removed_runs"] == [1]
    assert (await commands.run("verify"))["runs"] == [2] and (commands.folder / "data/notes.txt").exists()


async def test_prune_with_a_clock_that_is_ahead_of_the_storage_keeps_recent_runs(commands, js, tmp_path):
    await back_up_twice(commands, js)
    clock = WallClock(tmp_path / "tool")
    clock.set_offset(365 * 86_400)
    wrong = Commands(tmp_path, commands.server, location=commands.location, environment=clock.environment())
    assert (await wrong.run("prune", "--keep-within=30d"))["removed_runs"] == []


async def test_second_command_is_refused_while_the_first_holds_the_lock(anywhere, js):
    await js.create_stream("S")
    await anywhere.run("backup")
    await publish_random(js, "S.a", 100)
    async with anywhere.tool.running(*anywhere.arguments("backup")) as running:
        await eventually(lambda: "Run 2 backs up" in running.text(), within_s=30)
        running.process.send_signal(signal.SIGSTOP)
        for command in (["backup"], ["prune", "--keep-last=1"]):
            assert f"(process {running.process.pid} on" in await anywhere.refusal(*command)
        assert (await anywhere.run("verify"))["runs"] == [1]
        running.process.send_signal(signal.SIGCONT)
        assert await trio.to_thread.run_sync(running.process.wait, 60) == 0, running.text()
    expected = await contents(js, ["S"])
    await anywhere.run("restore", "--replace")
    assert await contents(js, ["S"]) == expected


async def test_lock_of_another_host_expires(commands, js):
    await back_up_twice(commands, js)
    lock = commands.folder / "locks" / ("0" * 32)
    lock.write_text(json.dumps({"command": "prune", "host": "far", "pid": 1 << 30, "pid_space": "another"}))
    assert "another prune is using" in await commands.refusal("backup")
    os.utime(lock, (time.time() - 301,) * 2)
    await commands.run("backup")
    assert not list(lock.parent.iterdir())


async def test_location_keeps_to_one_selection(commands, js):
    assert "there is no stream S" in await commands.refusal("backup", "--stream=S")
    await back_up_twice(commands, js)
    assert "has a backup of all streams of account APP" in await commands.refusal("backup", "--stream=S")
    commands.user = "odd"
    assert "has a backup of all streams of account APP" in await commands.refusal("backup")


async def test_bad_locations_are_named(commands, tmp_path):
    (tmp_path / "file").touch()
    for commands.location, cause in (
        ("file", "is not a directory"),
        ("gs://bucket", "must be a directory or s3://"),
        ("s3://key:never-printed@bucket", "without credentials"),
        ("nowhere", "there is no backup in"),
    ):
        result = await commands.run("list", fails=True)
        assert cause in result["error"] and "never-printed" not in result["text"]
    assert not (tmp_path / "nowhere").exists()


async def test_s3_failures_are_named_without_secrets(commands, s3, tmp_path):
    for bucket, change, cause in (
        (BUCKET, {"AWS_SECRET_ACCESS_KEY": SECRET_KEY + "2"}, "SignatureDoesNotMatch"),
        (BUCKET, {"AWS_ACCESS_KEY_ID": "other"}, "InvalidAccessKeyId"),
        ("missing", {}, "NoSuchBucket"),
        (BUCKET, {"AWS_ENDPOINT_URL": "127.0.0.1:1"}, "must be http://"),
        (BUCKET, {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{free_ports(1)[0]}"}, "Connection refused"),
        (BUCKET, {"AWS_ENDPOINT_URL": s3.tls_endpoint}, "InvalidCertificate"),
    ):
        failing = Commands(tmp_path, commands.server, location=f"s3://{bucket}/a", environment=s3.environment | change)
        result = await failing.run("list", fails=True)
        assert cause in result["error"] and SECRET_KEY not in result["text"]


async def test_s3_over_tls_with_a_private_authority(commands, js, s3, tmp_path):
    environment = s3.environment | {"AWS_ENDPOINT_URL": s3.tls_endpoint, "AWS_CA_BUNDLE": s3.ca_file}
    secured = Commands(tmp_path, commands.server, location=f"s3://{BUCKET}/{tmp_path.name}", environment=environment)
    await back_up_twice(secured, js)
    assert (await secured.run("verify"))["runs"] == [1, 2]


async def test_full_disk_keeps_no_partial_file_and_can_be_pruned(commands, js, tmp_path):
    (tmp_path / "disk").mkdir()
    with small_disk(tmp_path / "disk", megabytes=4) as disk:
        small = Commands(tmp_path, commands.server, location="disk/backup")
        await js.create_stream("S", max_msgs=1)
        for fails in (False, False, False, False, True):
            await publish_random(js, "S.a", 1)
            result = await small.run("backup", fails=fails)
        assert "No space left" in result["error"] and not list(disk.rglob("*.new"))
        fill(disk)
        assert (await small.run("prune", "--keep-last=1"))["freed_bytes"] > 3_000_000
        await small.run("backup")


async def test_flags_may_come_before_the_action(commands, js):
    await js.create_stream("list")
    await commands.tool.run("backup", "--stream", "list", "backup", "--server", url(commands.server, "app"))
    assert len(json.loads((await commands.tool.run("backup", "--json", "list", "backup")).out)["runs"]) == 1
    assert "LOCATION" in (await commands.tool.run("backup", "--json", "list", fails=True)).err
    assert not (commands.tool.home / "list").exists()
