"""Non-blocking log output to a descriptor whose reader may stall.

Pipes and terminals are reopened through /proc, so O_NONBLOCK does not affect other processes. If that fails, lines are
written in PIPE_BUF chunks when `poll` allows. Regular files are written directly. Blocked lines wait in a bounded
queue; overflow is dropped, counted and reported later.
"""

from __future__ import annotations

import os
import select
import stat
import time
from collections import deque
from typing import Final

from natsfleet.shared.linux.process import format_descriptor_path
from natsfleet.shared.telemetry.log import (
    SUPERVISOR,
    Level,
    LineStyle,
    Origin,
    format_json,
    format_line,
    format_timestamp,
)

PENDING_BYTES_MAX: Final = 256 * 1024
CHUNK_BYTES: Final = select.PIPE_BUF


class LogTargetError(Exception):
    """The log target cannot be opened. The message matches what nats-server prints before exiting with status 1."""


class LineFormatter:
    """Formats timestamped lines, caching the broken-down time for each second."""

    __slots__ = ("_fields", "_second", "_style", "_utc")

    def __init__(self, style: LineStyle, *, utc: bool) -> None:
        self._style = style
        self._utc = utc
        self._second = -1
        self._fields = time.gmtime(0)

    def format(self, level: Level, text: str, *, now_ns: int, origin: Origin = SUPERVISOR) -> bytes:
        """Return the encoded line, including the newline."""
        if self._style.as_json:
            second, nanoseconds = divmod(now_ns, 1_000_000_000)
            stamp = f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(second))}.{nanoseconds // 1_000:06}Z"
            return f"{format_json(level=level, text=text, origin=origin, stamp=stamp, pid=self._style.pid)}\n".encode()
        if not self._style.logtime:
            return format_line(level=level, text=text, stamp="", style=self._style)
        second = now_ns // 1_000_000_000
        if second != self._second:
            self._second = second
            self._fields = time.gmtime(second) if self._utc else time.localtime(second)
        stamp = format_timestamp(self._fields, microsecond=now_ns // 1_000 % 1_000_000)
        return format_line(level=level, text=text, stamp=stamp, style=self._style)


class LogStream:
    """A log target that writes to an open descriptor."""

    __slots__ = (
        "_broken",
        "_direct",
        "_dropped",
        "_fd",
        "_formatter",
        "_owned",
        "_pending",
        "_pending_bytes",
        "_poll",
        "_rest",
    )

    def __init__(self, fd: int, formatter: LineFormatter) -> None:
        self._formatter = formatter
        mode = os.fstat(fd).st_mode
        self._direct = stat.S_ISREG(mode)
        self._owned = False
        self._fd = fd
        if stat.S_ISFIFO(mode) or stat.S_ISCHR(mode):
            self._reopen(fd)
        self._pending: deque[bytes] = deque()
        self._pending_bytes = 0
        self._rest = b""
        self._dropped = 0
        self._broken = False
        self._poll = select.poll()
        self._poll.register(self._fd, select.POLLOUT)

    def write(self, level: Level, text: str, *, now_ns: int, origin: Origin = SUPERVISOR) -> None:
        """Write, queue or drop a line. Never blocks or raises."""
        if self._broken:
            return
        line = self._formatter.format(level, text, now_ns=now_ns, origin=origin)
        if self._pending_bytes + len(line) > PENDING_BYTES_MAX:
            self._dropped += 1
            return
        self._pending.append(line)
        self._pending_bytes += len(line)
        self.flush()

    def flush(self) -> None:
        """Write as much of the queue as possible without blocking."""
        while (self._rest or self._pending) and not self._broken:
            if not self._rest:
                self._rest = self._pending.popleft()
            if not self._write_chunk():
                return

    def pending_fileno(self) -> int | None:
        """Return the descriptor to poll for writability, or None if nothing is queued."""
        return self._fd if self._rest or self._pending else None

    def take_dropped(self) -> int:
        """Return and reset the count of dropped lines. Return 0 while lines are still queued."""
        if self._rest or self._pending:
            return 0
        dropped, self._dropped = self._dropped, 0
        return dropped

    def reopen(self, *, now_ns: int) -> bool:
        """Return False: an inherited descriptor cannot be reopened."""
        return False

    def close(self) -> None:
        """Close the reopened descriptor, if any. The original stays open."""
        if self._owned:
            os.close(self._fd)
        self._broken = True

    def _reopen(self, fd: int) -> None:
        try:
            self._fd = os.open(format_descriptor_path(fd), os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
            self._owned = True
        except OSError:
            self._fd = fd

    def _write_chunk(self) -> bool:
        if not self._direct and not self._owned and not self._is_writable():
            return False
        try:
            written = os.write(self._fd, self._rest if self._direct else self._rest[:CHUNK_BYTES])
        except BlockingIOError:
            return False
        except OSError:
            self._drop_line()
            return not self._broken
        self._rest = self._rest[written:]
        self._pending_bytes -= written
        return True

    def _is_writable(self) -> bool:
        return any(event & select.POLLOUT for _, event in self._poll.poll(0))

    def _drop_line(self) -> None:
        """Drop the current line after a write error. Except on regular files, errors (EPIPE, EIO) are permanent."""
        self._pending_bytes -= len(self._rest)
        self._rest = b""
        self._dropped += 1
        if not self._direct:
            self._broken = True
            self._pending.clear()
            self._pending_bytes = 0
