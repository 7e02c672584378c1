"""Client-visible JetStream behavior across a server restart."""

from __future__ import annotations

import signal
from pathlib import Path

import trio

from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import ServerKind, running_server


async def test_source_resumes_after_restart(server_kind: ServerKind, tmp_path: Path) -> None:
    config = f'server_name: n1\njetstream {{ store_dir: "{tmp_path}" }}\n'

    async def wait_for_sourced(js: JetStreamClient, count: int) -> None:
        async def is_caught_up() -> bool:
            return bool((await js.state("COPY"))["last_seq"] >= count)

        await eventually(is_caught_up, within_s=20, what=f"{count} messages in the copy")

    async with (
        running_server(server_kind, config=config) as server,
        connected_client(server, headers=True, no_responders=True) as client,
    ):
        js = await JetStreamClient(client).open()
        await js.create_stream("ORIGIN")
        await js.api("STREAM.CREATE.COPY", name="COPY", sources=[{"name": "ORIGIN"}])
        for _ in range(3):
            await js.publish("ORIGIN.a")
        await wait_for_sourced(js, 3)
        await js.create_consumer("COPY", "C", deliver_policy="new")
        await js.pull("COPY", "C", {"batch": 1, "expires": 60 * 10**9})
        await client.ping_pong()
        server.signal(signal.SIGTERM)
        assert await js.next_status() == "409 Server Shutdown"
        await trio.to_thread.run_sync(server.wait_exit)
    async with (
        running_server(server_kind, config=config) as server,
        connected_client(server, headers=True, no_responders=True) as client,
    ):
        js = await JetStreamClient(client).open()
        await js.publish("ORIGIN.a")
        await wait_for_sourced(js, 4)
        assert (await js.state("COPY"))["last_seq"] == 4
