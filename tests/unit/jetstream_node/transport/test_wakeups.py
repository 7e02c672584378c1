"""Held and deferred work is released once, at the end of the event loop's turn."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any

from trio.testing import wait_all_tasks_blocked

from natsfleet.jetstream_node.transport.publisher import WakeupBatcher


async def test_each_turn_ends_with_one_release() -> None:
    calls: list[object] = []
    engine: Any = SimpleNamespace(hold_commands=calls.append)
    wakeups = WakeupBatcher(engine)
    for _ in range(2):
        for name in ("first", "second"):
            wakeups.hold()
            wakeups.defer(partial(calls.append, name))
        assert calls == [True]
        await wait_all_tasks_blocked()
        assert calls == [True, False, "first", "second"]
        calls.clear()
