"""A stream that another node is to lead takes no messages meanwhile, and takes them again when this one leads after all."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from services.jetstream_node.accounts import Books
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.leaders_loop import HAND_OVER_S, Leaders
from services.jetstream_node.meta.machine import MetaMachine, StreamRow
from services.shared.telemetry.log import Logger

ME, OTHER, GROUP = 1, 2, 7


@pytest.mark.parametrize(("heir", "does"), [(OTHER, []), (ME, ["go_on"])])
async def test_a_stream_rests_until_somebody_leads_it(heir: int, does: list[str], autojump_clock: MockClock) -> None:
    done: list[str] = []

    def noted(name: str) -> Any:
        return lambda group, *_: done.append(name)

    unused: Any = None
    lifecycle: Any = SimpleNamespace(rest=noted("rest"), go_on=noted("go_on"))
    leaders = Leaders(ME)

    def transfer(group: int, number: int) -> None:
        if "rest" in done:
            leaders.take(group, heir, term=2)
        done.append("transfer")

    keeping: Any = SimpleNamespace(transfer=transfer)
    leaders.take(GROUP, ME, term=1)
    hosting = Hosting(
        MetaMachine(), Books({}), keeping, lifecycle=lifecycle, leaders=leaders, settled=unused, headed=unused,
        catch_up=trio.lowlevel.checkpoint, leader_term=unused, log=Logger(lambda level, text: None),
    )  # fmt: skip
    with trio.move_on_after(2 * HAND_OVER_S):
        async with trio.open_nursery() as nursery:
            await nursery.start(hosting.run)
            hosting.hand_over(GROUP, OTHER)
    assert done == ["transfer", "rest", "transfer", *does]


async def test_who_leads_again_before_it_has_noticed_begins_anew(autojump_clock: MockClock) -> None:
    done: list[str] = []

    def noted(name: str) -> Any:
        async def note(*_: object, **__: object) -> None:
            done.append(name)

        return note

    row = StreamRow(account="A", group=GROUP, config={"name": "S"}, created="t", peers=(ME, OTHER, 3), version=5)
    stream = SimpleNamespace(consumers={})
    machine: Any = SimpleNamespace(by_group={GROUP: row})
    books: Any = SimpleNamespace(by_group={GROUP: (SimpleNamespace(), stream)})
    lifecycle: Any = SimpleNamespace(serve=noted("serve"), leave=lambda *_, **__: done.append("leave"))
    keeping: Any = SimpleNamespace(open=noted("open"))
    unused: Any = None
    hosting = Hosting(
        machine, books, keeping, lifecycle=lifecycle, leaders=Leaders(ME), settled=unused, headed=noted("headed"),
        catch_up=trio.lowlevel.checkpoint, leader_term=unused, log=Logger(lambda level, text: None),
    )  # fmt: skip
    async with trio.open_nursery() as nursery:
        await nursery.start(hosting.run)
        hosting.take_role(GROUP, "leader")
        await wait_all_tasks_blocked()
        hosting.take_role(GROUP, "follower")
        hosting.take_role(GROUP, "leader")
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert done == ["open", "serve", "headed", "leave", "headed", "serve", "headed"]
