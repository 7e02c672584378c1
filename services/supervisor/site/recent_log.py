"""The latest log lines of a site, for `natsfleet edge logs`. They outlast an orderly restart."""

from __future__ import annotations

import os
import time
from collections import deque
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from natsfleet.shared.files.atomic_write import write_atomically
from natsfleet.shared.telemetry.log import Level, LineStyle, format_line, format_timestamp
from natsfleet.shared.wire.site_settings import LOG_LINES_MAX, LogPage, ReadLog

FILE: Final = "recent-log.txt"
LINE_CHARS_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 8 << 10


class RecentLog:
    """Numbers the lines from 1. `last_fatal` is the text of this run's latest fatal error."""

    def __init__(self, directory: str) -> None:
        self.last_fatal = ""
        self._path = Path(directory, FILE)
        self._style = LineStyle(pid=os.getpid())
        self._lines: deque[str] = deque(maxlen=LOG_LINES_MAX)
        with suppress(OSError):
            for line in self._path.read_text(encoding="utf-8", errors="replace").splitlines():
                self._lines.append(line[:LINE_CHARS_MAX])
        self._next_number = len(self._lines) + 1

    def add(self, level: Level, text: str) -> None:
        """Keep a line, unless it is a trace, which has the payloads of any account."""
        if level == "TRC":
            return
        if level == "FTL":
            self.last_fatal = text
        seconds, nanoseconds = divmod(time.time_ns(), 1_000_000_000)
        stamp = format_timestamp(time.gmtime(seconds), microsecond=nanoseconds // 1000)
        line = format_line(level=level, text=text[:LINE_CHARS_MAX], stamp=stamp, style=self._style)
        self._lines.append(line.decode().rstrip("\n")[:LINE_CHARS_MAX])
        self._next_number += 1

    def read_page(self, request: ReadLog) -> LogPage:
        before = min(request.before or self._next_number, self._next_number)
        skipped = self._next_number - before
        lines: list[str] = []
        size_bytes = 0
        for line in islice(reversed(self._lines), skipped, skipped + request.count):
            size_bytes += len(msgspec.json.encode(line)) + 1
            if size_bytes > PAGE_BYTES_MAX:
                break
            lines.append(line)
        lines.reverse()
        return LogPage(request=request.request, first=before - len(lines), lines=lines)

    def save(self) -> None:
        """Keep the lines for the next start, if the disk allows it."""
        with suppress(OSError):
            write_atomically(str(self._path), "".join(f"{line}\n" for line in self._lines).encode())
