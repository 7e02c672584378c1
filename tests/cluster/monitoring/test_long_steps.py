"""A step that keeps a shared thread for long is logged and counted, and is not blamed on the disk."""

from __future__ import annotations

import json
import re
from pathlib import Path

from tests.kit.busy_threads import BusyThreads
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server

JETSTREAM = 'jetstream { store_dir: "$FOLDER/js" }\n'


async def wait_counted(server: Server, *, role: str, thread: str) -> None:
    async def is_counted() -> bool:
        text, labels = (await get(server, "/metrics")).text, f'{{role="{role}",thread="{thread}"}}'
        values = re.findall(rf"^natsfleet_long_step(?:s|_seconds)_total{re.escape(labels)} (.*)", text, re.MULTILINE)
        return [float(value) > 0 for value in values] == [True, True]

    await eventually(is_counted, what=f"a count for {thread}")


async def wait_logged(server: Server, pattern: str) -> None:
    await eventually(lambda: re.search(pattern, server.log_text()), within_s=30, what=pattern)


async def test_worker_that_computes_is_reported_while_it_runs_and_the_disk_is_not_blamed(tmp_path: Path) -> None:
    busy = BusyThreads(tmp_path)
    async with running_server(
        ServerKind.NATSFLEET, config=JETSTREAM, monitoring=True, more_environment=busy.environment()
    ) as server:
        with busy.computing("nf-streams"):
            await wait_logged(server, r"WRN.*Long step: the stream worker thread is still running after")
            health = await get(server, "/healthz")
            assert (health.status, "busy with one step" in health.json()["error"]) == (503, True)
            assert "disk" not in server.log_text()
        await wait_logged(server, r"Long step: the stream worker thread took")
        await wait_counted(server, role="jetstream", thread="stream_worker")
        assert (await get(server, "/healthz")).status == 200
        assert "stalled" not in server.log_text()


async def test_forwarding_thread_that_computes_is_reported(tmp_path: Path) -> None:
    busy = BusyThreads(tmp_path)
    config = "fleet { engine_threads: 1 }"
    async with (
        running_server(
            ServerKind.NATSFLEET, config=config, monitoring=True, more_environment=busy.environment()
        ) as server,
        raw_client(server) as client,
    ):
        await client.connect()
        with busy.computing("nf-forward"):
            await client.send(b"PING\r\n")
            await wait_logged(server, r"Long step: the forwarding thread is still running .* in operation \"forward\"")
        await wait_counted(server, role="router", thread="forwarding")


async def test_low_limit_reports_ordinary_steps_with_their_stream() -> None:
    config = JETSTREAM + 'max_payload: 8MB\nfleet { long_step: "1us", log_format: json }'
    async with (
        running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server,
        jetstream_client(server) as js,
    ):
        await js.create_stream("S", max_msgs=2)

        def logged(text: str) -> list[dict[str, str]]:
            return [json.loads(line) for line in server.log_text().split("\n")[:-1] if text in line]

        async def names_stream() -> list[dict[str, str]]:
            await js.publish("S.large", bytes(4 << 20))
            return logged("of stream '$G > S'")

        line, *_ = await eventually(names_stream, within_s=30)
        assert (line["level"], line["account"], line["stream"]) == ("warn", "$G", "S")
        await wait_counted(server, role="router", thread="control_plane")
        await wait_counted(server, role="jetstream", thread="control_plane")
