"""Log levels, line formatting and the `Logger` interface.

Lines match nats-server's format. Control characters are escaped, so untrusted input cannot forge a line. This module
does no I/O; the supervisor or `log_stream` writes the output.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Literal

from msgspec import Struct

Level = Literal["INF", "DBG", "WRN", "ERR", "FTL", "TRC"]

LIMITED_TEXTS_MAX: Final = 1_024
LIMITED_PERIOD_NS: Final = 1_000_000_000
LINE_CHARS_MAX: Final = 65_536
"""Longer messages are truncated so that one line cannot fill the log queue."""

_COLOURS: Final[dict[Level, str]] = {
    "INF": "32",
    "DBG": "36",
    "WRN": "0;93",
    "ERR": "31",
    "FTL": "31",
    "TRC": "33",
}
_CONTROL: Final = {code: f"\\x{code:02x}" for code in (*range(0x20), *range(0x7F, 0xA0)) if code != 0x09} | {
    0x0A: "\\n",
    0x0D: "\\r",
    0x2028: "\\u2028",
    0x2029: "\\u2029",
}


class LineStyle(Struct, frozen=True, kw_only=True):
    """Log line format. All roles log with the supervisor's `pid`."""

    pid: int
    logtime: bool = True
    colours: bool = False


def format_timestamp(fields: Sequence[int], *, microsecond: int) -> str:
    """Format a broken-down time as `YYYY/MM/DD HH:MM:SS.uuuuuu`."""
    year, month, day, hour, minute, second = fields[:6]
    return f"{year:04}/{month:02}/{day:02} {hour:02}:{minute:02}:{second:02}.{microsecond:06}"


def format_line(*, level: Level, text: str, stamp: str, style: LineStyle) -> bytes:
    """Format a newline-terminated UTF-8 log line, escaping control characters."""
    tag = f"\x1b[{_COLOURS[level]}m{level}\x1b[0m" if style.colours else level
    when = f"{stamp} " if style.logtime else ""
    return f"[{style.pid}] {when}[{tag}] {sanitize_line(text)}\n".encode(errors="backslashreplace")


def sanitize_line(text: str) -> str:
    """Truncate `text` to `LINE_CHARS_MAX` and escape control characters."""
    if len(text) > LINE_CHARS_MAX:
        text = text[:LINE_CHARS_MAX] + "..."
    return text if text.isprintable() else text.translate(_CONTROL)


class OncePerSecond:
    """Limits each distinct message to once per second, tracking a bounded number of messages."""

    __slots__ = ("_last",)

    def __init__(self) -> None:
        self._last: dict[str, int] = {}

    def allow(self, text: str, *, now_ns: int) -> bool:
        """Return whether the message may be logged now."""
        last = self._last.pop(text, None)
        if last is not None and now_ns - last < LIMITED_PERIOD_NS:
            self._last[text] = last
            return False
        if len(self._last) >= LIMITED_TEXTS_MAX:
            del self._last[next(iter(self._last))]
        self._last[text] = now_ns
        return True


class Logger:
    """A non-blocking logger that passes lines to `emit`.

    Check `debug_enabled` or `trace_enabled` before building an expensive message.
    """

    __slots__ = ("_emit", "_limit", "debug_enabled", "trace_enabled")

    def __init__(self, emit: Callable[[Level, str], None], *, debug: bool = False, trace: bool = False) -> None:
        self._emit = emit
        self._limit = OncePerSecond()
        self.debug_enabled = debug
        self.trace_enabled = trace

    def info(self, text: str) -> None:
        self._emit("INF", text)

    def debug(self, text: str) -> None:
        if self.debug_enabled:
            self._emit("DBG", text)

    def trace(self, text: str) -> None:
        if self.trace_enabled:
            self._emit("TRC", text)

    def warn(self, text: str) -> None:
        self._emit("WRN", text)

    def warn_limited(self, text: str, *, now_ns: int) -> None:
        """Log a warning unless the same message was logged within the last second."""
        if self._limit.allow(text, now_ns=now_ns):
            self._emit("WRN", text)

    def error(self, text: str) -> None:
        self._emit("ERR", text)

    def fatal(self, text: str) -> None:
        """Log an `[FTL]` line. Does not exit the process."""
        self._emit("FTL", text)
