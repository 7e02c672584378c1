"""What a node has of streams that left it while it was down goes when it is back."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio

from services.jetstream_node.accounts import Books
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.machine import MetaMachine
from services.shared.telemetry.log import Logger

ME = 1


def entry(name: str, peers: list[int]) -> dict[str, Any]:
    return {"create": {"account": "A", "config": {"name": name}, "created": "t", "peers": peers}}


async def test_streams_that_moved_away_or_ended_meanwhile_are_removed() -> None:
    machine, removed = MetaMachine(), []
    for index, each in enumerate((entry("GONE", [ME]), entry("MOVED", [2, 3]), entry("STAYS", [ME, 2])), start=1):
        machine.apply(index, each)
    machine.apply(4, {"delete": {"account": "A", "name": "GONE"}})

    async def remove(group: int) -> None:
        removed.append(group)

    async def group_view(group):
        return {"is_wanted": False}

    unused: Any = None
    keeping: Any = SimpleNamespace(remove=remove, group_view=group_view)
    hosting = Hosting(
        machine, Books({}), keeping, lifecycle=unused, leaders=Leaders(ME), settled=unused, headed=unused,
        catch_up=trio.lowlevel.checkpoint, leader_term=unused, log=Logger(lambda level, text: None),
    )  # fmt: skip
    async with trio.open_nursery() as nursery:
        await nursery.start(hosting.run, [1, 2, 3])
        for group in (1, 2):
            await hosting.left_alone(group, within_s=5)
        nursery.cancel_scope.cancel()
    assert sorted(removed) == [1, 2]
