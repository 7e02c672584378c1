"""Order, fairness and limits of the API request queues."""

from __future__ import annotations

import itertools
import time

import pytest
import trio

from natsfleet.jetstream_node.api.serving.queues import QUEUE_BYTES_MAX, TURN_NS, RequestQueue


async def test_long_queue_does_not_delay_another() -> None:
    started: list[int] = []

    def start(request: int) -> bool:
        started.append(request)
        return True

    async with trio.open_nursery() as nursery:
        for requests in (range(1000), range(1000, 1020)):
            queue = RequestQueue(nursery, start, lambda: None)
            assert all(queue.offer(request, size_bytes=0, limit=1000) for request in requests)
    assert started.index(1019) < 50
    assert [request for request in started if request < 1000] == list(range(1000))


async def test_each_turn_has_its_own_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "perf_counter_ns", itertools.count(step=TURN_NS).__next__)
    answered: list[int] = []

    def answer(request: int) -> bool:
        answered.append(request)
        return False

    async with trio.open_nursery() as nursery:
        queue = RequestQueue(nursery, answer, lambda: None)
        queue.offer(1, size_bytes=0, limit=10)
        queue.renew_budget()
        queue.offer(2, size_bytes=0, limit=10)
        queue.offer(3, size_bytes=0, limit=10)
        queue.renew_budget()
        queue.offer(4, size_bytes=0, limit=10)
        assert answered == [1, 2]
    assert answered == [1, 2, 3, 4]


async def test_count_and_bytes_are_limited() -> None:
    async with trio.open_nursery() as nursery:
        queue = RequestQueue[int](nursery, lambda request: True, lambda: None)
        assert queue.offer(1, size_bytes=QUEUE_BYTES_MAX, limit=2)
        assert not queue.offer(2, size_bytes=0, limit=2)
        queue.finish(size_bytes=QUEUE_BYTES_MAX)
        assert [queue.offer(request, size_bytes=0, limit=2) for request in range(3)] == [True, True, False]
