"""A TCP proxy that carries a fixed number of bytes a second in each direction."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import trio

from tests.kit.eventually import pace

CHUNKS_PER_S = 20


@asynccontextmanager
async def slow_link_to(
    target: int, *, bytes_per_s: int, on_carried: Callable[[int], object] = lambda _: None
) -> AsyncIterator[int]:
    """Yield a free port that leads to the local port `target`. `on_carried` gets the size of each chunk."""

    async def pump(source: trio.SocketStream, sink: trio.SocketStream, scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            while data := await source.receive_some(bytes_per_s // CHUNKS_PER_S):
                await pace(len(data) / bytes_per_s, why="the speed of the link")
                on_carried(len(data))
                await sink.send_all(data)
        scope.cancel()

    async def serve(dialer: trio.SocketStream) -> None:
        async with await trio.open_tcp_stream("127.0.0.1", target) as listener, trio.open_nursery() as nursery:
            nursery.start_soon(pump, dialer, listener, nursery.cancel_scope)
            nursery.start_soon(pump, listener, dialer, nursery.cancel_scope)

    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, serve, listeners)
        yield listeners[0].socket.getsockname()[1]
        nursery.cancel_scope.cancel()
