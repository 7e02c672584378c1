"""The node's single log writer, which serializes the lines of all roles.

Writing never blocks the node. Lines for a pipe, terminal or syslog go through a bounded queue and are dropped and
counted when it is full; files are written directly. The target is the first configured of: log file, remote syslog,
local syslog, standard error. The caller polls `pending_fileno` for writability.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final, Protocol

from natsfleet.shared.config.options.node import LogOptions
from natsfleet.shared.telemetry.log import SUPERVISOR, Level, LineStyle, Origin, format_json
from natsfleet.shared.telemetry.log_stream import LineFormatter, LogStream, LogTargetError
from natsfleet.shared.telemetry.logfile import LogFile, backup_suffix

STDERR: Final = 2


class LogTarget(Protocol):
    """A log destination. Its methods never block or raise."""

    def write(self, level: Level, text: str, *, now_ns: int, origin: Origin = SUPERVISOR) -> None:
        """Write or queue a line. If the queue is full, drop the line and count it."""

    def flush(self) -> None:
        """Write as many queued lines as possible without blocking."""

    def pending_fileno(self) -> int | None:
        """Return the descriptor to poll for writability, or None if nothing is queued."""

    def take_dropped(self) -> int:
        """Return and reset the number of dropped lines. Return 0 while the target is still backed up."""

    def reopen(self, *, now_ns: int) -> bool:
        """Reopen the log file. Return False if the target is not a file."""

    def close(self) -> None:
        """Close the target."""


class LogWriter:
    """Writes log lines to the configured target, tagged with `pid` and, for syslog, `ident`."""

    def __init__(self, options: LogOptions, *, pid: int, ident: str, as_json: bool = False) -> None:
        self.on_line: Callable[[Level, str], None] = lambda level, text: None
        """Is given each line whose level is enabled."""
        self._as_json = as_json
        self._pid = pid
        self._ident = ident
        self._options = options
        self._target = self._open(options)

    def write(self, level: Level, text: str, origin: Origin = SUPERVISOR) -> None:
        """Write one line if its level is enabled."""
        if (level == "DBG" and not self._options.debug) or (level == "TRC" and not self._options.trace):
            return
        self.on_line(level, text)
        if self._as_json and not self._options.log_file and (self._options.remote_syslog or self._options.syslog):
            text = format_json(level=level, text=text, origin=origin, stamp="", pid=self._pid)
        self._target.write(level, text, now_ns=time.time_ns(), origin=origin)
        self._report_dropped()

    def reconfigure(self, options: LogOptions) -> None:
        """Apply reloaded options. If the new target cannot be opened, raise LogTargetError and keep the old one."""
        target = self._open(options)
        self._target.close()
        self._target = target
        self._options = options

    def reopen(self) -> None:
        """Reopen the log file, in response to SIGUSR1."""
        now_ns = time.time_ns()
        if not self._target.reopen(now_ns=now_ns):
            self._target.write("INF", "File log re-open ignored, not a file logger", now_ns=now_ns)

    def pending_fileno(self) -> int | None:
        """Return the descriptor to poll for writability, or None if nothing is queued."""
        return self._target.pending_fileno()

    def flush(self) -> None:
        """Write as many queued lines as possible without blocking."""
        self._target.flush()
        self._report_dropped()

    def close(self) -> None:
        """Try to flush queued lines, then close the target."""
        self.flush()
        self._target.close()

    def _report_dropped(self) -> None:
        dropped = self._target.take_dropped()
        if dropped:
            text = f"Dropped {dropped} log lines because the log destination could not keep up"
            self._target.write("WRN", text, now_ns=time.time_ns())

    def _open(self, options: LogOptions) -> LogTarget:
        if options.log_file:
            style = LineStyle(pid=self._pid, logtime=options.logtime, as_json=self._as_json)
            return FileTarget(options, LineFormatter(style, utc=options.logtime_utc))
        if options.remote_syslog or options.syslog:
            from natsfleet.supervisor.log.syslog import connect_syslog  # lazy: rarely used

            return connect_syslog(options.remote_syslog, ident=self._ident, pid=self._pid)
        style = LineStyle(pid=self._pid, logtime=options.logtime, colours=os.isatty(STDERR), as_json=self._as_json)
        return LogStream(STDERR, LineFormatter(style, utc=options.logtime_utc))


class FileTarget:
    """A log file with size-based rotation. Only the constructor raises LogTargetError."""

    def __init__(self, options: LogOptions, formatter: LineFormatter) -> None:
        self._options = options
        self._formatter = formatter
        try:
            self._file = LogFile(options.log_file, rotate_at_bytes=options.log_size_limit_bytes)
        except OSError as error:
            raise LogTargetError(f"error opening file: open {options.log_file}: {format_errno(error)}") from error

    def write(self, level: Level, text: str, *, now_ns: int, origin: Origin = SUPERVISOR) -> None:
        """Append a line, and rotate the file if it has reached the size limit."""
        self._append(level, text, now_ns=now_ns, origin=origin)
        if self._file.is_full:
            self._rotate(now_ns=now_ns)

    def flush(self) -> None:
        """Do nothing: file writes are not queued."""

    def pending_fileno(self) -> int | None:
        """Return None: file writes are not queued."""
        return None

    def take_dropped(self) -> int:
        """Return and reset the number of lines lost to write errors."""
        dropped, self._file.lost_lines = self._file.lost_lines, 0
        return dropped

    def reopen(self, *, now_ns: int) -> bool:
        """Reopen the file and log the result."""
        try:
            self._file.reopen()
        except OSError as error:
            self._append("ERR", f'Unable to re-open logfile "{self._file.path}" ({format_errno(error)})', now_ns=now_ns)
        else:
            self._append("INF", "File log re-opened", now_ns=now_ns)
        return True

    def close(self) -> None:
        self._file.close()

    def _append(self, level: Level, text: str, *, now_ns: int, origin: Origin = SUPERVISOR) -> None:
        self._file.write(self._formatter.format(level, text, now_ns=now_ns, origin=origin))

    def _rotate(self, *, now_ns: int) -> None:
        file = self._file
        suffix = backup_suffix(time.localtime(now_ns // 1_000_000_000), nanosecond=now_ns % 1_000_000_000)
        try:
            backup = file.rotate(suffix)
        except OSError as error:
            file.rotate_at_bytes *= 2
            reason = f"({format_errno(error)}), will attempt next rotation at size {file.rotate_at_bytes}"
            self._append("ERR", f'Unable to rotate logfile "{file.path}" {reason}', now_ns=now_ns)
            return
        file.rotate_at_bytes = self._options.log_size_limit_bytes
        self._append("INF", f'Rotated log, backup saved as "{backup}"', now_ns=now_ns)
        for purged in file.purge(max_files=self._options.log_max_num):
            self._append("INF", f'Purged log file "{purged}"', now_ns=now_ns)


def format_errno(error: OSError) -> str:
    """Return the text of the error number in the form that Go gives it."""
    text = os.strerror(error.errno or 0)
    return text[:1].lower() + text[1:]
