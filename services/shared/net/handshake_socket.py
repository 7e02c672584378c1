"""A socket during its handshakes, with time limits that count only the time spent waiting for the peer."""

from __future__ import annotations

import errno
import math
import os
import socket
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Final, TypeAlias

import trio

from natsfleet.shared.linux.sockets import has_hung_up, input_age_s

Connection: TypeAlias = socket.socket | trio.socket.SocketType

EXCUSED_WAITS_MAX: Final = 16
"""After this many waits a limit counts all time, so that a peer cannot stop it by keeping this side busy."""
_NOTICEABLE_S: Final = 0.01
"""The kernel's clock for TCP can be this coarse."""


class TimeLimit:
    """The time that a peer has left. `scope` is cancelled when it has run out. `active` has a socket's nested limits."""

    __slots__ = ("_active", "_counted_until", "_deadline", "_waits", "scope")

    def __init__(self, timeout_s: float, active: list[TimeLimit]) -> None:
        self.scope = trio.CancelScope()
        self._active = active
        self.restart(timeout_s)

    def __enter__(self) -> TimeLimit:
        self.scope.__enter__()
        self._active.append(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._active.pop()
        return self.scope.__exit__(kind, error, traceback)

    @property
    def left_s(self) -> float:
        return max(self._deadline - self._counted_until, 0.0)

    def restart(self, timeout_s: float) -> None:
        """Give the peer `timeout_s` from now."""
        self._counted_until = trio.current_time()
        self._deadline = self._counted_until + timeout_s
        self._waits = 0

    async def wait(self, until_ready: Callable[[int], Awaitable[None]], fd: int) -> float:
        """Wait until the socket is ready or the time is up, and return how long that took."""
        began = trio.current_time()
        self._waits += 1
        self.excuse(began - self._counted_until)
        if self._waits > EXCUSED_WAITS_MAX:
            await self.enforce()
        with trio.move_on_at(self._deadline):
            await until_ready(fd)
        self._counted_until = trio.current_time()
        return self._counted_until - began

    def excuse(self, delay_s: float) -> None:
        """Leave out a delay that this side has caused."""
        if self._waits <= EXCUSED_WAITS_MAX:
            self._deadline += delay_s

    async def enforce(self) -> None:
        """Cancel the caller if the time is up."""
        if self._counted_until >= self._deadline:
            self.scope.cancel()
            await trio.lowlevel.checkpoint()


class HandshakeSocket:
    """A `ByteStream` on a non-blocking socket. `recv` waits before it reads, and `send` is a checkpoint only if it waits."""

    __slots__ = ("_connection", "_limits")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._limits: list[TimeLimit] = []

    def time_limit(self, timeout_s: float) -> TimeLimit:
        """Return a context that ends when `recv` and `send` have waited this long for the peer. It pauses an outer one."""
        return TimeLimit(timeout_s, self._limits)

    def has_hung_up(self) -> bool:
        return has_hung_up(self._connection)

    async def recv(self, bufsize: int, /) -> bytes:
        limit = self._current_limit()
        while True:
            waited_s = await limit.wait(trio.lowlevel.wait_readable, self._fd())
            try:
                data = os.read(self._fd(), bufsize)
            except BlockingIOError:
                await limit.enforce()
                continue
            if waited_s > _NOTICEABLE_S:  # The input may have lain in the kernel while this process was busy.
                limit.excuse(min(input_age_s(self._connection), waited_s))
            return data

    async def send(self, data: bytes, /) -> int:
        while not (sent := self.send_nowait(data)) and data:
            limit = self._current_limit()
            await limit.enforce()
            await limit.wait(trio.lowlevel.wait_writable, self._fd())
        return sent

    def send_nowait(self, data: bytes) -> int:
        """Send what fits into the socket's buffer and return its length."""
        try:
            return os.write(self._fd(), data)
        except BlockingIOError:
            return 0

    def _current_limit(self) -> TimeLimit:
        return self._limits[-1] if self._limits else self.time_limit(math.inf)

    def _fd(self) -> int:
        if (fd := self._connection.fileno()) < 0:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return fd
