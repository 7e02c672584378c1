"""The logs of the servers that exist now, and the excerpts that a failing test shows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

LINES_MAX: Final = 200
"""How many of the lines that a server has logged during a test are shown."""
EARLIER_LINES_MAX: Final = 10
_LINE_BYTES: Final = 512
"""What is read of a log for each line that is shown."""


class Log:
    """The log of one node, across its restarts. `flush` waits until the file has what was logged."""

    def __init__(self, name: str, path: Path, flush: Callable[[], None]) -> None:
        self.name = name
        self._path = path
        self._flush = flush

    def measure_bytes(self) -> int:
        """Return the present size of the log."""
        return self._path.stat().st_size

    def read(self) -> str:
        """Return the whole log."""
        self._flush()
        return self._path.read_text(errors="replace")

    def format_excerpt(self, *, test_start: int = 0) -> str:
        """Return the end of the log. `test_start` is the size that it had when the test began."""
        self._flush()
        lines = self._read_last_lines(range(test_start), EARLIER_LINES_MAX)
        if test_start:
            lines.append("(the test began here)")
        lines += self._read_last_lines(range(test_start, self.measure_bytes()), LINES_MAX)
        return "\n".join(lines)

    def _read_last_lines(self, offsets: range, count: int) -> list[str]:
        tail = offsets[-count * _LINE_BYTES :]
        with self._path.open("rb") as file:
            file.seek(tail.start)
            lines = file.read(len(tail)).decode(errors="replace").splitlines()
        if tail != offsets or len(lines) > count:
            return ["(earlier lines are left out)", *lines[-count:]]
        return lines


open_logs: Final[list[Log]] = []
"""The pytest plugin adds these to the report of a failure."""


@contextmanager
def show_on_failure(log: Log) -> Iterator[None]:
    """List a log in `open_logs` during the block, and add its end as a note to an exception that leaves the block."""
    open_logs.append(log)
    try:
        yield
    except BaseException as error:
        if not isinstance(error, KeyboardInterrupt):
            error.add_note(f"\nLog of natsfleet {log.name}:\n{log.format_excerpt()}")
        raise
    finally:
        open_logs.remove(log)
