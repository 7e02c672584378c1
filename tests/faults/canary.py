"""A well-behaved request/reply pair that runs alongside a fault, and memory measurement."""

from __future__ import annotations

import resource
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server

TIMEOUT_S = 5.0
PAGE_BYTES = resource.getpagesize()
MEGABYTE = 1 << 20


class Canary:
    """A requester and a responder. `slowest_s` is the longest round trip so far."""

    def __init__(self, requester: RawClient, responder: RawClient) -> None:
        self._requester = requester
        self._responder = responder
        self.round_trips = 0
        self.slowest_s = 0.0

    async def round_trip(self) -> None:
        """Complete one request and response within the timeout."""
        payload = str(self.round_trips + 1).encode()
        start = trio.current_time()
        await self._requester.send(b"PUB neighbour.service neighbour.inbox %d\r\n%s\r\n" % (len(payload), payload))
        request = await self._responder.expect_message(within_s=TIMEOUT_S)
        assert request.payload == payload
        await self._responder.send(b"PUB neighbour.inbox %d\r\n%s\r\n" % (len(payload), payload))
        response = await self._requester.expect_message(within_s=TIMEOUT_S)
        assert response.payload == payload
        self.round_trips += 1
        self.slowest_s = max(self.slowest_s, trio.current_time() - start)

    async def run(self) -> None:
        """Send requests until cancelled, yielding to other tasks in between."""
        while True:
            await self.round_trip()
            await trio.lowlevel.checkpoint()


@asynccontextmanager
async def run_canary(server: Server, **connect: str) -> AsyncIterator[Canary]:
    """Run round trips for the duration of the block, and require at least one to complete."""
    async with raw_client(server) as requester, raw_client(server) as responder:
        await requester.connect(**connect)
        await requester.subscribe("neighbour.inbox")
        await responder.connect(**connect)
        await responder.subscribe("neighbour.service")
        pair = Canary(requester, responder)
        await pair.round_trip()
        async with trio.open_nursery() as nursery:
            scope = trio.CancelScope()

            async def run() -> None:
                with scope:
                    await pair.run()

            nursery.start_soon(run)
            before = pair.round_trips
            yield pair
            with trio.fail_after(TIMEOUT_S):
                while pair.round_trips == before:
                    await trio.lowlevel.checkpoint()
            scope.cancel()


def resident_bytes(server: Server) -> int:
    """Return the total resident memory of a server's processes."""
    return sum(_resident_bytes(pid) for pid in server.descendants())


def _resident_bytes(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE_BYTES
    except (FileNotFoundError, ProcessLookupError):
        return 0


def ensure_descriptor_limit(count: int) -> None:
    """Raise the open file limit of this process and its children to at least `count`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert hard == resource.RLIM_INFINITY or hard >= count, (
        f"this system allows {hard} open files, the test needs {count}"
    )
    if soft < count:
        resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))
