"""Several servers configured with the same store directory."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.kit.clusters import connected_client
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import ServerKind, expect_start_failure, running_server


def config(store_dir: Path, name: str = "") -> str:
    named = f"server_name: {name}\n" if name else ""
    return f'{named}jetstream {{ store_dir: "{store_dir}" }}\n'


async def test_default_store_dirs_are_separate() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config="jetstream: enabled") as one,
        running_server(ServerKind.NATSFLEET, config="jetstream: enabled") as two,
    ):
        for server in (one, two):
            async with connected_client(server, headers=True) as client:
                requester = await JetStreamClient(client).open()
                await requester.create_stream("TEMPORARY")
                assert (await requester.state("TEMPORARY"))["messages"] == 0
                await requester.publish("TEMPORARY.a")
                await requester.api("STREAM.DELETE.TEMPORARY")


@pytest.mark.parametrize("name", ["", "one", "two"])
async def test_store_dir_in_use_fails_startup(tmp_path: Path, name: str) -> None:
    async with running_server(ServerKind.NATSFLEET, config=config(tmp_path, "one")):
        code, text = await trio.to_thread.run_sync(
            lambda: expect_start_failure(ServerKind.NATSFLEET, config=config(tmp_path, name))
        )
    assert (code, "is in use by another server, one" in text) == (1, True), text
