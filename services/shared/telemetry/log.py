"""Log levels, line formatting and the `Logger` interface.

Lines match nats-server's format. Control characters are escaped, so untrusted input cannot forge a line. This module
does no I/O; the supervisor or `log_stream` writes the output.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Final, Literal

from msgspec import Struct

Level = Literal["INF", "DBG", "WRN", "ERR", "FTL", "TRC"]

TRACEBACK_INTERVAL_NS: Final = 60_000_000_000
"""Internal errors at one place in the code are logged at most this often."""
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


_LEVEL_NAMES: Final[dict[Level, str]] = {
    "INF": "info",
    "DBG": "debug",
    "WRN": "warn",
    "ERR": "error",
    "FTL": "fatal",
    "TRC": "trace",
}
_CONNECTION: Final = re.compile(r"(?:\S+:\d+ - )?([cwmlrg]id(?:_ws)?:\d+) - ", re.ASCII)
"""Every line about a connection starts like this, before any text that a client chooses."""


class About(Struct, frozen=True, omit_defaults=True):
    """The account and the stream that a line is about."""

    account: str = ""
    stream: str = ""


NOTHING: Final = About()


class Origin(Struct, frozen=True):
    """What a JSON line says beside its text."""

    role: str = "supervisor"
    about: About = NOTHING


SUPERVISOR: Final = Origin()


class LineStyle(Struct, frozen=True, kw_only=True):
    """Log line format. All roles log with the supervisor's `pid`."""

    pid: int
    logtime: bool = True
    colours: bool = False
    as_json: bool = False


def format_timestamp(fields: Sequence[int], *, microsecond: int) -> str:
    """Format a broken-down time as `YYYY/MM/DD HH:MM:SS.uuuuuu`."""
    year, month, day, hour, minute, second = fields[:6]
    return f"{year:04}/{month:02}/{day:02} {hour:02}:{minute:02}:{second:02}.{microsecond:06}"


def format_line(*, level: Level, text: str, stamp: str, style: LineStyle) -> bytes:
    """Format a newline-terminated UTF-8 log line, escaping control characters."""
    tag = f"\x1b[{_COLOURS[level]}m{level}\x1b[0m" if style.colours else level
    when = f"{stamp} " if style.logtime else ""
    return f"[{style.pid}] {when}[{tag}] {sanitize_line(text)}\n".encode(errors="backslashreplace")


def format_json(*, level: Level, text: str, origin: Origin, stamp: str, pid: int) -> str:
    """Format a line as one JSON object in ASCII. Empty fields are left out."""
    connection = _CONNECTION.match(text)
    fields = {
        "time": stamp,
        "level": _LEVEL_NAMES[level],
        "pid": pid,
        "role": origin.role,
        "account": origin.about.account,
        "stream": origin.about.stream,
        "connection": connection and connection[1],
        "message": text[:LINE_CHARS_MAX],
    }
    return json.dumps({name: value for name, value in fields.items() if value})


def sanitize_line(text: str) -> str:
    """Truncate `text` to `LINE_CHARS_MAX` and escape control characters."""
    if len(text) > LINE_CHARS_MAX:
        text = text[:LINE_CHARS_MAX] + "..."
    return text if text.isprintable() else text.translate(_CONTROL)


class _ErrorPlace:
    """When the last internal error at one place in the code was logged, and how many have happened there since."""

    __slots__ = ("logged_ns", "unlogged")

    def __init__(self, logged_ns: int) -> None:
        self.logged_ns = logged_ns
        self.unlogged = 0


class Logger:
    """A non-blocking logger that passes lines to `emit`.

    Check `debug_enabled` or `trace_enabled` before building an expensive message. `on_internal_error` is called for
    every internal error, logged or not, so that the role can count it.
    """

    __slots__ = ("_emit", "_error_places", "debug_enabled", "on_internal_error", "trace_enabled")

    def __init__(self, emit: Callable[[Level, str, About], None], *, debug: bool = False, trace: bool = False) -> None:
        self._emit = emit
        self._error_places: dict[str, _ErrorPlace] = {}
        self.on_internal_error: Callable[[], None] = lambda: None
        self.debug_enabled = debug
        self.trace_enabled = trace

    def info(self, text: str, about: About = NOTHING) -> None:
        self._emit("INF", text, about)

    def debug(self, text: str) -> None:
        if self.debug_enabled:
            self._emit("DBG", text, NOTHING)

    def trace(self, text: str) -> None:
        if self.trace_enabled:
            self._emit("TRC", text, NOTHING)

    def warn(self, text: str, about: About = NOTHING) -> None:
        self._emit("WRN", text, about)

    def error(self, text: str, about: About = NOTHING) -> None:
        self._emit("ERR", text, about)

    def internal_error(self, place: str, describe: Callable[[], Sequence[str]], *, now_ns: int) -> None:
        """Log the lines that `describe` returns, unless an error at the same `place` was logged recently."""
        last = self._error_places.get(place)
        if last is not None and now_ns - last.logged_ns < TRACEBACK_INTERVAL_NS:
            last.unlogged += 1
        else:
            self._error_places[place] = _ErrorPlace(now_ns)
            summary, *details = describe()
            repeats = f" ({last.unlogged} more were not logged)" if last is not None and last.unlogged else ""
            for line in (summary + repeats, *details):
                self._emit("ERR", line, NOTHING)
        self.on_internal_error()

    def fatal(self, text: str) -> None:
        """Log an `[FTL]` line. Does not exit the process."""
        self._emit("FTL", text, NOTHING)
