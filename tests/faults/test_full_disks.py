"""J14: with a disk that is full, or fails, messages are refused with a reason; all else goes on, and storing resumes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from tests.kit.eventually import eventually
from tests.kit.jetstream import Asker
from tests.kit.rawclient import Message, raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.small_disks import fill, overbooked_disk, small_disk

DISK_MEGABYTES = 256
PAYLOAD = b"x" * 64_000
MORE_THAN_FITS = (DISK_MEGABYTES << 20) // len(PAYLOAD)
STORE_FAILED = 10_077


@asynccontextmanager
async def asker(server: Server) -> AsyncIterator[Asker]:
    async with raw_client(server) as client:
        yield await Asker(await client.connect(headers=True, no_responders=True)).open()


async def open_message(js: Asker) -> Message:
    """Makes a stream with a message that a consumer has delivered."""
    await js.stream("KEPT")
    await js.publish("KEPT.first", b"first")
    await js.consumer("KEPT", "C")
    await js.pull("KEPT", "C")
    return await js.received()


async def publish_until_refused(js: Asker) -> tuple[int, str]:
    """The last sequence that was acknowledged, and why the next message was refused."""
    last = 0
    for _ in range(MORE_THAN_FITS):
        answer = await js.publish("KEPT.a", PAYLOAD)
        if "error" in answer:
            assert (answer["error"]["code"], answer["error"]["err_code"]) == (503, STORE_FAILED), answer
            return last, answer["error"]["description"]
        last = answer["seq"]
    raise AssertionError("the disk took more than it has")


async def check_that_the_rest_goes_on(js: Asker, delivered: Message, last: int) -> None:
    """What is there is read, also at the end; a delivered message is acknowledged."""
    assert (await js.api("STREAM.MSG.GET.KEPT", seq=1))["message"]["subject"] == "KEPT.first"
    assert (await js.api("STREAM.MSG.GET.KEPT", seq=last))["message"]["subject"] == "KEPT.a"
    await js.ack(delivered)
    assert (await js.api("CONSUMER.INFO.KEPT.C"))["ack_floor"]["stream_seq"] == 1


async def stored_again(js: Asker) -> int:
    """The sequence of a new message; 0 while it is refused."""
    answer = await js.publish("KEPT.a", PAYLOAD)
    return 0 if "error" in answer else int(answer["seq"])


async def check_kept(folder: Path, last: int) -> None:
    """A server that starts anew has everything that was acknowledged."""
    async with running_server(ServerKind.OURS, config=config(folder)) as again, asker(again) as js:
        state = await js.state("KEPT")
        assert (state["messages"], state["last_seq"]) == (last, last)
        for seq in (1, last // 2, last):
            await js.api("STREAM.MSG.GET.KEPT", seq=seq)


def config(folder: Path) -> str:
    """The limit is above the disk's size, so that the disk fills first."""
    return f'jetstream {{ store_dir: "{folder}/js", max_file_store: 1TB }}\nserver_name: n1\n'


async def test_j14_a_full_disk_refuses_messages_until_there_is_room(tmp_path: Path) -> None:
    with small_disk(tmp_path, megabytes=DISK_MEGABYTES) as disk:
        async with running_server(ServerKind.OURS, config=config(disk)) as server, asker(server) as js:
            delivered = await open_message(js)
            filler = fill(disk)
            last, why = await publish_until_refused(js)
            assert "no space left" in why
            await check_that_the_rest_goes_on(js, delivered, last)
            filler.unlink()
            last = await eventually(lambda: stored_again(js), what="a message to be stored again")
        await check_kept(disk, last)


async def test_j14_a_stream_that_fills_its_disk_makes_room_by_a_purge(tmp_path: Path) -> None:
    with small_disk(tmp_path, megabytes=DISK_MEGABYTES) as disk:
        async with running_server(ServerKind.OURS, config=config(disk)) as server, asker(server) as js:
            delivered = await open_message(js)
            last, _ = await publish_until_refused(js)
            await check_that_the_rest_goes_on(js, delivered, last)
            await js.api("STREAM.PURGE.KEPT")
            next_seq: int = await eventually(lambda: stored_again(js), what="a message to be stored again")
            assert next_seq == last + 1


async def test_j14_a_disk_that_fails_to_sync_refuses_messages_until_it_works(tmp_path: Path) -> None:
    with overbooked_disk(tmp_path, megabytes=DISK_MEGABYTES) as (disk, below):
        async with running_server(ServerKind.OURS, config=config(disk)) as server, asker(server) as js:
            delivered = await open_message(js)
            filler = fill(below)
            last, _ = await publish_until_refused(js)
            await check_that_the_rest_goes_on(js, delivered, last)
            filler.unlink()
            last = await eventually(lambda: stored_again(js), what="a message to be stored again")
        await check_kept(disk, last)
