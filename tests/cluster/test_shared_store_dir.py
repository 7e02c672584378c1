"""Several servers are told to keep their streams in the same place."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.kit.clusters import client_of
from tests.kit.jetstream import Asker
from tests.kit.servers import ServerKind, refused_start, running_server


def config(store_dir: Path, name: str = "") -> str:
    named = f"server_name: {name}\n" if name else ""
    return f'{named}jetstream {{ store_dir: "{store_dir}" }}\n'


async def test_servers_that_are_not_told_where_have_streams_of_their_own() -> None:
    async with (
        running_server(ServerKind.OURS, config="jetstream: enabled") as one,
        running_server(ServerKind.OURS, config="jetstream: enabled") as two,
    ):
        for server in (one, two):
            async with client_of(server, headers=True) as client:
                asker = await Asker(client).open()
                await asker.stream("TEMPORARY")
                assert (await asker.state("TEMPORARY"))["messages"] == 0
                await asker.publish("TEMPORARY.a")
                await asker.api("STREAM.DELETE.TEMPORARY")


@pytest.mark.parametrize("name", ["", "one", "two"])
async def test_a_second_server_on_a_store_in_use_is_refused(tmp_path: Path, name: str) -> None:
    async with running_server(ServerKind.OURS, config=config(tmp_path, "one")):
        code, text = await trio.to_thread.run_sync(
            lambda: refused_start(ServerKind.OURS, config=config(tmp_path, name))
        )
    assert (code, "is in use by another server, one" in text) == (1, True), text
