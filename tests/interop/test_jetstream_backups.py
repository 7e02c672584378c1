"""A backup of one server can be restored on the other: the command line tool carries it over."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.kit.jetstream import JETSTREAM, Asker
from tests.kit.rawclient import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tools import Tool

MESSAGES = 300
BODY = "x" * 1000


def nats(server: Server, home: Path) -> Tool:
    return Tool("nats", home=home, before=["--server", f"127.0.0.1:{server.client_port}", "--no-context"])


async def message(js: Asker, seq: int) -> Any:
    return (await js.api("STREAM.MSG.GET.KEPT", seq=seq))["message"]


@pytest.mark.parametrize(
    ("origin", "target"),
    [
        (ServerKind.OURS, ServerKind.OURS),
        (ServerKind.OURS, ServerKind.REAL),
        (ServerKind.REAL, ServerKind.OURS),
    ],
)  # fmt: skip
async def test_a_backup_is_a_stream_again(origin: ServerKind, target: ServerKind, tmp_path: Path) -> None:
    """JetStream checklist 210."""
    async with running_server(origin, config=JETSTREAM) as server, raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True)).open()
        await js.stream("KEPT")
        for number in range(MESSAGES):
            await js.publish(f"KEPT.{number % 7}", f"{number} {BODY}".encode(), "A: b")
        await js.api("STREAM.MSG.DELETE.KEPT", seq=5)
        await js.api("STREAM.MSG.DELETE.KEPT", seq=MESSAGES)
        await js.consumer("KEPT", "C")
        await js.pull("KEPT", "C", "3")
        for received in [await js.received() for _ in range(3)]:
            await js.ack(received)
        before, kept = await js.state("KEPT"), await message(js, 9)
        await nats(server, tmp_path).run("backup", "stream", "KEPT", str(tmp_path / "backup"), "--no-progress")
    async with running_server(target, config=JETSTREAM) as server, raw_client(server) as client:
        js = await Asker(await client.connect(headers=True, no_responders=True)).open()
        await nats(server, tmp_path).run("backup", "restore", "stream", str(tmp_path / "backup"), "--no-progress")
        # The last message was deleted; only its number is left.
        assert await js.state("KEPT") | {"last_ts": ""} == before | {"last_ts": ""}
        assert await message(js, 9) == kept
        await js.pull("KEPT", "C")
        assert (await js.received()).payload.startswith(b"3 ")
        assert (await js.publish("KEPT.a"))["seq"] == MESSAGES + 1
