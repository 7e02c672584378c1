"""A TCP proxy between two servers that can block traffic in one or both directions without closing connections."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from enum import Enum

import trio

from tests.kit.eventually import pace

CHUNK_BYTES = 1 << 16
CRAWL_BYTES = 20
CRAWL_INTERVAL_S = 0.1


class BlockedDirection(Enum):
    """The direction in which traffic is blocked."""

    TO_LISTENER = "dialer to listener blocked"
    TO_DIALER = "listener to dialer blocked"
    BOTH = "both directions blocked"


class FaultProxy:
    """Forwards connections from `port` to another local port. Blocking affects both existing and new connections."""

    def __init__(self, target: int) -> None:
        self.port = 0
        self.carried_bytes = 0
        self._target = target
        self._is_recording = False
        self._blocked: BlockedDirection | None = None
        self._unblocked = trio.Event()
        self._unblocked.set()
        self._blackholed: set[trio.SocketStream] = set()
        self._crawling: set[trio.SocketStream] = set()
        self._open: set[trio.SocketStream] = set()
        self._sent: dict[tuple[trio.SocketStream, trio.SocketStream], bytearray] = {}

    def record(self) -> None:
        """Keep what the dialers of new connections send."""
        self._is_recording = True

    def has_carried(self, text: bytes) -> bool:
        return any(text in sent for sent in self._sent.values())

    def blackhole(self, is_chosen: Callable[[bytearray], bool]) -> None:
        """Silence some of the recorded connections forever. They are chosen by what their dialers have sent."""
        self._blackholed.update(stream for ends, sent in self._sent.items() if is_chosen(sent) for stream in ends)

    def crawl(self, is_chosen: Callable[[bytearray], bool]) -> None:
        """Slow exactly these recorded connections down to 200 bytes a second. They are chosen as for `blackhole`."""
        self._crawling = {stream for ends, sent in self._sent.items() if is_chosen(sent) for stream in ends}

    def block(self, direction: BlockedDirection) -> None:
        """Hold back data and EOFs in the given direction."""
        self._blocked = direction
        self._unblocked = trio.Event()

    def unblock(self, *, blackhole_existing: bool) -> None:
        """Resume forwarding and deliver the held data.

        With `blackhole_existing`, existing connections stay silent forever.
        """
        if blackhole_existing and self._blocked is not None:
            self._blackholed |= self._open
        self._blocked = None
        self._unblocked.set()

    async def run(self, listeners: list[trio.SocketListener]) -> None:
        """Serve until cancelled."""
        await trio.serve_listeners(self._serve, listeners)

    async def _serve(self, dialer: trio.SocketStream) -> None:
        try:
            async with await trio.open_tcp_stream("127.0.0.1", self._target) as listener, dialer:
                self._open |= {dialer, listener}
                if self._is_recording:
                    self._sent[dialer, listener] = bytearray()
                try:
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._pump, dialer, listener, BlockedDirection.TO_LISTENER)
                        nursery.start_soon(self._pump, listener, dialer, BlockedDirection.TO_DIALER)
                finally:
                    self._open -= {dialer, listener}
                    self._blackholed -= {dialer, listener}
        except OSError:
            await dialer.aclose()  # the target is not listening

    async def _pump(self, source: trio.SocketStream, sink: trio.SocketStream, direction: BlockedDirection) -> None:
        try:
            while True:
                data = await source.receive_some(CHUNK_BYTES)
                while self._blocked in (direction, BlockedDirection.BOTH):
                    await self._unblocked.wait()
                if source in self._blackholed:
                    await trio.sleep_forever()
                if not data:
                    await sink.send_eof()
                    return
                self._sent.get((source, sink), bytearray()).extend(data)
                self.carried_bytes += len(data)
                while data and source in self._crawling:
                    await sink.send_all(data[:CRAWL_BYTES])
                    data = data[CRAWL_BYTES:]
                    await pace(CRAWL_INTERVAL_S, why="the rate of a slow link")
                await sink.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            # A reset closes both directions.
            await trio.aclose_forcefully(source)
            await trio.aclose_forcefully(sink)


@asynccontextmanager
async def fault_proxy_to(target: int) -> AsyncIterator[FaultProxy]:
    """Run a fault proxy for `target` on a free port."""
    proxy = FaultProxy(target)
    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        proxy.port = listeners[0].socket.getsockname()[1]
        nursery.start_soon(proxy.run, listeners)
        yield proxy
        nursery.cancel_scope.cancel()
