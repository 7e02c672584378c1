"""The failure boundary: an unexpected exception ends one connection, request or record instead of its role.

Code that changes a role's shared state, such as a reload or a meta entry, runs outside any boundary, so that an
exception there restarts the role.

See `docs/design/roles.md#failure-boundaries`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from types import TracebackType
from typing import Final

from natsfleet.shared.telemetry.log import Logger

DESCRIPTION: Final = "internal error; see the server log"
"""What the sender of a failed request is told."""
REPORT_FILE_VARIABLE: Final = "NATSFLEET_INTERNAL_ERROR_FILE"
"""Names a file to which every internal error and every crash of a role is appended, without a rate limit."""

_FRAMES_MAX: Final = 20
_LINES_MAX: Final = 100
_LINE_CHARS_MAX: Final = 300


class Boundary:
    """Reports and swallows an exception in its block, then calls `on_failure`, which must end the `unit`."""

    __slots__ = ("_log", "_on_failure", "_unit")

    def __init__(self, log: Logger, unit: str, *, on_failure: Callable[[], object] | None = None) -> None:
        self._log = log
        self._unit = unit
        self._on_failure = on_failure

    def __enter__(self) -> None:
        return

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        cancellations = None
        if isinstance(error, BaseExceptionGroup):
            error, cancellations = error.split(Exception)
        if not isinstance(error, Exception):
            return False
        report_internal_error(self._log, self._unit, error)
        if self._on_failure is not None:
            self._on_failure()
        if cancellations is not None:
            raise cancellations from None
        return True


def report_internal_error(log: Logger, unit: str, error: Exception) -> None:
    """Log and count an exception that has ended `unit`, which is a fixed phrase such as "a client handshake".

    A MemoryError is raised again, because it can leave any state half changed.
    """
    cause = error
    while isinstance(cause, ExceptionGroup):
        cause = cause.exceptions[0]
    if isinstance(cause, MemoryError):
        raise error
    place = f"{unit} {type(cause).__name__} {_innermost_line(cause)}"
    log.internal_error(place, lambda: describe_error(unit, error, cause), now_ns=time.monotonic_ns())
    append_to_report_file(unit, error, on_error=log.warn)


def append_to_report_file(unit: str, error: BaseException, *, on_error: Callable[[str], object]) -> None:
    """Append a traceback to the file that the environment names, if it names one."""
    if path := os.environ.get(REPORT_FILE_VARIABLE):
        try:
            with open(path, "ab") as file:
                file.write("\n".join([*describe_error(unit, error, error), ""]).encode(errors="backslashreplace"))
        except OSError as failure:
            on_error(f"Cannot write to {REPORT_FILE_VARIABLE}: {failure}")


def _innermost_line(error: Exception) -> str:
    entry = error.__traceback__
    while entry is not None and entry.tb_next is not None:
        entry = entry.tb_next
    return "" if entry is None else f"{entry.tb_frame.f_code.co_filename}:{entry.tb_lineno}"


def describe_error(unit: str, error: BaseException, cause: BaseException) -> list[str]:
    """Return a summary and the traceback. The lines are cut short, because a message can quote a whole payload."""
    import traceback  # Lazy import: only needed after an error.

    lines = "".join(traceback.format_exception(error, limit=-_FRAMES_MAX)).split("\n")[:-1]
    summary = f"Internal error in {unit}: {type(cause).__name__}: {cause}".partition("\n")[0]
    return [line[:_LINE_CHARS_MAX] for line in (summary, *(f"  {line}" for line in lines[:_LINES_MAX]))]
