"""J14: a full or failing disk rejects publishes with an error. Reads and acks continue, and publishing recovers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message, raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.small_disks import fill, small_disk, thin_provisioned_disk

DISK_MEGABYTES = 256
PAYLOAD = b"x" * 64_000
MORE_THAN_FITS = (DISK_MEGABYTES << 20) // len(PAYLOAD)
STORE_FAILED = 10_077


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


def config(folder: Path) -> str:
    """Return a configuration whose storage limit exceeds the disk size, so that the disk fills first."""
    return f'jetstream {{ store_dir: "{folder}/js", max_file_store: 1TB }}\nserver_name: n1\n'


async def test_j14_full_disk_rejects_publishes_until_space_is_freed(tmp_path: Path) -> None:
    with small_disk(tmp_path, megabytes=DISK_MEGABYTES) as disk:
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            delivered = await deliver_first_message(js)
            filler = fill(disk)
            last, reason = await publish_until_rejected(js)
            assert "no space left" in reason
            await check_reads_and_acks(js, delivered, last)
            filler.unlink()
            last = await eventually(lambda: try_publish(js), what="a message to be stored again")
        await check_after_restart(disk, last)


async def test_j14_purge_frees_full_disk(tmp_path: Path) -> None:
    with small_disk(tmp_path, megabytes=DISK_MEGABYTES) as disk:
        async with running_server(ServerKind.NATSFLEET, config=config(disk)) as server, connect_jetstream(server) as js:
            delivered = await deliver_first_message(js)
            last, _ = await publish_until_rejected(js)
            await check_reads_and_acks(js, delivered, last)
            await js.api("STREAM.PURGE.KEPT")
            next_seq: int = await eventually(lambda: try_publish(js), what="a message to be stored again")
            assert next_seq == last + 1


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
