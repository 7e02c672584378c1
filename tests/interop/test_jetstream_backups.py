"""Stream backups made with the `nats` CLI can be restored across natsfleet and nats-server."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.kit.jetstream import JETSTREAM, JetStreamClient
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tools import Tool

MESSAGES = 300
BODY = "x" * 1000


def nats(server: Server, home: Path) -> Tool:
    return Tool("nats", home=home, base_args=["--server", f"127.0.0.1:{server.client_port}", "--no-context"])


async def get_message(js: JetStreamClient, seq: int) -> Any:
    return (await js.api("STREAM.MSG.GET.KEPT", seq=seq))["message"]


@pytest.mark.parametrize(
    ("origin", "target"),
    [
        (ServerKind.NATSFLEET, ServerKind.NATSFLEET),
        (ServerKind.NATSFLEET, ServerKind.NATS_SERVER),
        (ServerKind.NATS_SERVER, ServerKind.NATSFLEET),
    ],
)
async def test_backup_restores_stream_and_consumer(origin: ServerKind, target: ServerKind, tmp_path: Path) -> None:
    async with running_server(origin, config=JETSTREAM) as server, raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        await js.create_stream("KEPT")
        for number in range(MESSAGES):
            await js.publish(f"KEPT.{number % 7}", f"{number} {BODY}".encode(), "A: b")
        await js.api("STREAM.MSG.DELETE.KEPT", seq=5)
        await js.api("STREAM.MSG.DELETE.KEPT", seq=MESSAGES)
        await js.create_consumer("KEPT", "C")
        await js.pull("KEPT", "C", "3")
        for received in [await js.next_delivery() for _ in range(3)]:
            await js.ack(received)
        before, original = await js.state("KEPT"), await get_message(js, 9)
        await nats(server, tmp_path).run("backup", "stream", "KEPT", str(tmp_path / "backup"), "--no-progress")
    async with running_server(target, config=JETSTREAM) as server, raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        await nats(server, tmp_path).run("backup", "restore", "stream", str(tmp_path / "backup"), "--no-progress")
        # The last message was deleted, so only its sequence is restored, not its timestamp.
        assert await js.state("KEPT") | {"last_ts": ""} == before | {"last_ts": ""}
        assert await get_message(js, 9) == original
        await js.pull("KEPT", "C")
        assert (await js.next_delivery()).payload.startswith(b"3 ")
        assert (await js.publish("KEPT.a"))["seq"] == MESSAGES + 1
