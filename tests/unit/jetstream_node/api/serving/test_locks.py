"""A mutation waits only for earlier mutations that conflict with it."""

from __future__ import annotations

from collections.abc import Sequence

import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.jetstream_node.api.serving.locks import WHOLE_STREAM, StreamLock, StreamLocks

ORDERS, RETURNS = (1, "ORDERS"), (1, "RETURNS")


class Changes:
    """Fake mutations that hold their lock until the test finishes them."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.locks = StreamLocks()
        self._nursery = nursery
        self._finished: dict[str, trio.Event] = {}
        self.running: set[str] = set()

    async def begin(self, name: str, stream: tuple[int, str], scope: str) -> None:
        """Queue a mutation."""
        self._finished[name] = trio.Event()
        self._nursery.start_soon(self._change, name, self.locks.enqueue(stream, scope))
        await wait_all_tasks_blocked()

    async def _change(self, name: str, lock: StreamLock) -> None:
        async with lock:
            self.running.add(name)
            await self._finished[name].wait()
            self.running.remove(name)

    async def finish(self, *names: str) -> None:
        """Let these mutations complete."""
        for name in names:
            self._finished[name].set()
        await wait_all_tasks_blocked()


async def begin_all(changes: Changes, requests: Sequence[tuple[str, tuple[int, str], str]]) -> set[str]:
    for name, stream, scope in requests:
        await changes.begin(name, stream, scope)
    return changes.running


async def test_different_consumers_run_concurrently() -> None:
    async with trio.open_nursery() as nursery:
        changes = Changes(nursery)
        requests = [("a", ORDERS, "A"), ("b", ORDERS, "B"), ("a again", ORDERS, "A"), ("other", RETURNS, WHOLE_STREAM)]
        assert await begin_all(changes, requests) == {"a", "b", "other"}
        await changes.finish("a")
        assert changes.running == {"a again", "b", "other"}
        await changes.finish("a again", "b", "other")


async def test_stream_lock_is_exclusive() -> None:
    async with trio.open_nursery() as nursery:
        changes = Changes(nursery)
        requests = [("a", ORDERS, "A"), ("b", ORDERS, "B"), ("purge", ORDERS, WHOLE_STREAM), ("c", ORDERS, "C")]
        assert await begin_all(changes, requests) == {"a", "b"}
        await changes.finish("a")
        assert changes.running == {"b"}
        await changes.finish("b")
        assert changes.running == {"purge"}
        await changes.finish("purge")
        assert changes.running == {"c"}
        await changes.finish("c")


async def test_lock_without_a_task_delays_only_conflicting_locks() -> None:
    async with trio.open_nursery() as nursery:
        changes = Changes(nursery)
        lock = changes.locks.enqueue(ORDERS, "A")
        assert lock.is_held
        assert await begin_all(changes, [("a again", ORDERS, "A"), ("b", ORDERS, "B")]) == {"b"}
        lock.release()
        await changes.finish("b")
        assert changes.running == {"a again"}
        assert not changes.locks.enqueue(ORDERS, WHOLE_STREAM).is_held
        await changes.finish("a again")


async def test_several_locks_wait_for_the_same_one() -> None:
    async with trio.open_nursery() as nursery:
        changes = Changes(nursery)
        requests = [("update", ORDERS, WHOLE_STREAM), ("a", ORDERS, "A"), ("b", ORDERS, "B")]
        assert await begin_all(changes, requests) == {"update"}
        await changes.finish("update")
        assert changes.running == {"a", "b"}
        await changes.finish("a", "b")
