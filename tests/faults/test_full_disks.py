"""J14: a full or failing disk rejects publishes with an error. Reads and acks continue, and publishing recovers."""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually
from tests.kit.file_systems import DISK_FILE_SYSTEMS, MEGABYTES_MIN, FileSystem, new_file_system
from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message, raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.small_disks import fill, thin_provisioned_disk

DISK_MEGABYTES = 256
PAYLOAD = b"x" * 64_000
MORE_THAN_FITS = (MEGABYTES_MIN << 20) // len(PAYLOAD)
STORE_FAILED = 10_077
SLOW_TO_FILL = list(FileSystem) if is_long_run() else [FileSystem.TMPFS]
"""The file systems of the tests that write a whole disk."""


@asynccontextmanager
async def connect_jetstream(server: Server) -> AsyncIterator[JetStreamClient]:
    async with raw_client(server) as client:
        yield await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()


async def deliver_first_message(js: JetStreamClient) -> Message:
    """Create a stream with two messages and a consumer, and return the first, delivered but unacknowledged."""
    await js.create_stream("KEPT")
    await js.publish("KEPT.first", b"first")
    await js.publish("KEPT.a", PAYLOAD)
    await js.create_consumer("KEPT", "C")
    await js.pull("KEPT", "C")
    return await js.next_delivery()


async def publish_until_rejected(js: JetStreamClient) -> tuple[int, str]:
    """Return the last acknowledged sequence and the error for the next publish.

    The server measures free space periodically, so it may reject the very first publish on a disk that was just filled.
    """
    last = (await js.state("KEPT"))["last_seq"]
    for _ in range(MORE_THAN_FITS):
        response = await js.publish("KEPT.a", PAYLOAD)
        if "error" in response:
            assert (response["error"]["code"], response["error"]["err_code"]) == (503, STORE_FAILED), response
            return last, response["error"]["description"]
        last = response["seq"]
    raise AssertionError("no publish was rejected although the disk must be full")


async def check_reads_and_acks(js: JetStreamClient, delivered: Message, last: int) -> None:
    """Check that the first and last messages are readable and that an ack succeeds."""
    assert (await js.api("STREAM.MSG.GET.KEPT", seq=1))["message"]["subject"] == "KEPT.first"
    assert (await js.api("STREAM.MSG.GET.KEPT", seq=last))["message"]["subject"] == "KEPT.a"
    await js.ack(delivered)
    assert (await js.api("CONSUMER.INFO.KEPT.C"))["ack_floor"]["stream_seq"] == 1


async def try_publish(js: JetStreamClient) -> int:
    """Return the sequence of a new message, or 0 if it is rejected."""
    response = await js.publish("KEPT.a", PAYLOAD)
    return 0 if "error" in response else int(response["seq"])


async def check_after_restart(folder: Path, last: int) -> None:
    """Check that a restarted server has every acknowledged message."""
    async with (
        running_server(ServerKind.NATSFLEET, config=config(folder)) as restarted,
        connect_jetstream(restarted) as js,
    ):
        state = await js.state("KEPT")
        assert (state["messages"], state["last_seq"]) == (last, last)
        for seq in (1, last // 2, last):
            await js.api("STREAM.MSG.GET.KEPT", seq=seq)


def config(folder: Path, more: str = "") -> str:
    """Return a configuration whose storage limit exceeds the disk size, so that the disk fills first."""
    return f'jetstream {{ store_dir: "{folder}/js", max_file_store: 1TB, {more} }}\nserver_name: n1\n'


@pytest.mark.parametrize("kind", FileSystem)
async def test_j14_full_disk_rejects_publishes_until_space_is_freed(tmp_path: Path, kind: FileSystem) -> None:
    with new_file_system(tmp_path, kind) as disk:
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            delivered = await deliver_first_message(js)
            filler = fill(disk)
            last, reason = await publish_until_rejected(js)
            assert "no space left" in reason
            await check_reads_and_acks(js, delivered, last)
            filler.unlink()
            last = await eventually(lambda: try_publish(js), what="a message to be stored again")
        await check_after_restart(disk, last)


@pytest.mark.parametrize("kind", SLOW_TO_FILL)
async def test_j14_purge_frees_full_disk(tmp_path: Path, kind: FileSystem) -> None:
    with new_file_system(tmp_path, kind) as disk:
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            delivered = await deliver_first_message(js)
            last, _ = await publish_until_rejected(js)
            await check_reads_and_acks(js, delivered, last)
            await js.api("STREAM.PURGE.KEPT")
            next_seq: int = await eventually(lambda: try_publish(js), what="a message to be stored again")
            assert next_seq == last + 1


@pytest.mark.parametrize("kind", FileSystem)
async def test_j14_secure_delete_overwrites_its_block_on_a_full_disk(tmp_path: Path, kind: FileSystem) -> None:
    secret = b"a secret that must not stay"
    with new_file_system(tmp_path, kind) as disk:
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            await js.create_stream("KEPT")
            # So many messages that a part of the block has been written.
            for number in range(300):
                await js.publish("KEPT.a", (secret if number == 0 else b"").ljust(4000, b"x"))

            def is_in_block() -> bool:
                return any(secret in block.read_bytes() for block in disk.glob("js/*/streams/*/*.blk"))

            await eventually(is_in_block, what="the block to be written")
            fill(disk)
            await publish_until_rejected(js)
            await js.begin_secure_delete("KEPT", 1)
            await eventually(lambda: not is_in_block(), what="the block to be overwritten")


async def prepare_streams(js: JetStreamClient) -> None:
    """Create `KEPT` with a consumer, and two streams whose removal frees enough space for new messages."""
    for stream, count in (("KEPT", 10), ("PURGED", 300), ("DELETED", 300)):
        await js.create_stream(stream)
        for _ in range(count):
            assert "error" not in await js.publish(f"{stream}.a", PAYLOAD)
    await js.create_consumer("KEPT", "C")


async def ack_next(js: JetStreamClient, floor: int) -> None:
    await js.pull("KEPT", "C")
    await js.ack(await js.next_delivery())
    assert (await js.api("CONSUMER.INFO.KEPT.C"))["ack_floor"]["stream_seq"] == floor


async def check_life_on_a_full_disk(disk: Path, settings: str) -> None:
    """Start, ack and crash on a disk that is filled again each time. Then remove data until a publish succeeds."""
    for floor in (2, 3):
        fill(disk)
        async with running_server(ServerKind.NATSFLEET, config=settings) as server, connect_jetstream(server) as js:
            await eventually(lambda: js.try_api("CONSUMER.INFO.KEPT.C"), what="the consumer to be served")
            fill(disk)
            await ack_next(js, floor)
            server.kill()
    async with running_server(ServerKind.NATSFLEET, config=settings) as server, connect_jetstream(server) as js:
        await eventually(lambda: js.try_api("CONSUMER.INFO.KEPT.C"), what="the consumer to be served")
        fill(disk)
        await js.begin_secure_delete("KEPT", 1)
        assert (await js.api("STREAM.PURGE.PURGED"))["purged"] == 300
        await eventually(lambda: not any(map(is_large, disk.glob("js/*/streams/2/*"))), what="the purge to free space")
        fill(disk)
        await js.api("STREAM.DELETE.DELETED")
        await ack_next(js, 4)
        (disk / "filler").unlink()
        await eventually(lambda: try_publish(js), what="a message to be stored again")
        assert (await js.state("KEPT"))["first_seq"] == 2
        assert (await js.api("STREAM.NAMES"))["streams"] == ["KEPT", "PURGED"]


def is_large(path: Path) -> bool:
    with suppress(FileNotFoundError):
        return path.stat().st_size > len(PAYLOAD)
    return False


@pytest.mark.parametrize("more", ["", "key: secret", "sync_interval: 1s"] if is_long_run() else [""])
@pytest.mark.parametrize("kind", DISK_FILE_SYSTEMS)
async def test_j14_acks_removals_and_restarts_work_on_a_disk_that_another_program_filled(
    tmp_path: Path, kind: FileSystem, more: str
) -> None:
    with new_file_system(tmp_path, kind) as disk:
        settings = config(disk, more)
        async with running_server(ServerKind.NATSFLEET, config=settings) as server, connect_jetstream(server) as js:
            await prepare_streams(js)
            assert any(map(is_large, disk.glob("js/*/streams/2/*")))
            fill(disk)
            await ack_next(js, 1)
            server.kill()
        await check_life_on_a_full_disk(disk, settings)


@pytest.mark.parametrize("sparse", ["never", "always"] if is_long_run() else ["never"])
@pytest.mark.parametrize("kind", DISK_FILE_SYSTEMS if is_long_run() else [FileSystem.BTRFS])
async def test_j14_holds_for_a_copied_store(tmp_path: Path, kind: FileSystem, sparse: str) -> None:
    """Like those of release 1.0.0, copied files lack the no-copy flag. They may also have holes for reserved space."""
    original, disk = tmp_path / "original", tmp_path / "disk"
    async with running_server(ServerKind.NATSFLEET, config=config(original)) as server, connect_jetstream(server) as js:
        await prepare_streams(js)
    disk.mkdir()
    with new_file_system(disk, kind):
        subprocess.run(["cp", "--archive", f"--sparse={sparse}", original / "js", disk], check=True)
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            await eventually(lambda: js.try_api("CONSUMER.INFO.KEPT.C"), what="the consumer to be served")
            fill(disk)
            await ack_next(js, 1)
            server.kill()
        await check_life_on_a_full_disk(disk, config(disk))


async def test_j14_fsync_failure_rejects_publishes_until_recovery(tmp_path: Path) -> None:
    with thin_provisioned_disk(tmp_path, megabytes=DISK_MEGABYTES) as (disk, backing_disk):
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            delivered = await deliver_first_message(js)
            filler = fill(backing_disk)
            last, _ = await publish_until_rejected(js)
            await check_reads_and_acks(js, delivered, last)
            filler.unlink()
            last = await eventually(lambda: try_publish(js), what="a message to be stored again")
        await check_after_restart(disk, last)
