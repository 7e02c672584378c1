"""Publishers that exceed a rate, and the check that they were slowed and lost nothing."""

from __future__ import annotations

import time
from collections import defaultdict

from tests.kit.raw_client import RawClient

WAIT_S = 30.0
BURST_S = 0.1


def numbered(subject: str, count: int, *, size: int = 8) -> bytes:
    """Return that many publishes, whose payloads are their numbers."""
    return b"".join(b"PUB %b %d\r\n%0*d\r\n" % (subject.encode(), size, size, number) for number in range(count))


async def receive_in_order(subscriber: RawClient, count: int) -> float:
    """Read numbered messages, of which each subject's must have no gap. Return when the last one was read."""
    expected: dict[str, int] = defaultdict(int)
    for _ in range(count):
        message = await subscriber.expect_message(WAIT_S)
        assert int(message.payload.lstrip(b"0") or b"0") == expected[message.subject]
        expected[message.subject] += 1
    return time.monotonic()


def shortest_s(count: int, *, per_s: float) -> float:
    """Return the least time in which one router passes that many messages."""
    return (count - 1) / per_s - BURST_S


async def assert_slowed(publisher: RawClient, subscriber: RawClient, *, per_s: int) -> None:
    """Publish for half a second at this rate, on `data`."""
    started, count = time.monotonic(), per_s // 2
    await publisher.send(numbered("data", count))
    assert await receive_in_order(subscriber, count) - started >= shortest_s(count, per_s=per_s)
