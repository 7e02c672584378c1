"""The logs of the servers that exist now, and the excerpts that a failing test shows."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

LINES_MAX: Final = 200
"""How many of the lines that a server has logged during a test are shown."""
EARLIER_LINES_MAX: Final = 10
_LINE_BYTES: Final = 512
"""What is read of a log for each line that is shown."""
_CLOSED_LOGS_MAX: Final = 64


class Excerpt(NamedTuple):
    """The end of the log of the node `name`."""

    name: str
    text: str


class Log:
    """The log of one node, across its restarts. `flush` waits until the file has what was logged."""

    def __init__(self, name: str, path: Path, flush: Callable[[], None]) -> None:
        self.name = name
        self._path = path
        self._flush = flush
        self._test_start = 0

    def begin_test(self) -> None:
        """Remember where the lines of the next test begin."""
        self._test_start = self._measure_bytes()

    def has_grown(self) -> bool:
        """Return whether the node has logged anything since the test began."""
        self._flush()
        return self._measure_bytes() > self._test_start

    def _measure_bytes(self) -> int:
        return self._path.stat().st_size

    def read(self) -> str:
        """Return the whole log."""
        self._flush()
        return self._path.read_text(errors="replace")

    def format_excerpt(self) -> str:
        """Return the last lines of this test, and a few from before it."""
        self._flush()
        lines = self._read_last_lines(range(self._test_start), EARLIER_LINES_MAX)
        if self._test_start:
            lines.append("(the test began here)")
        lines += self._read_last_lines(range(self._test_start, self._measure_bytes()), LINES_MAX)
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
closed_logs: Final[deque[Excerpt]] = deque(maxlen=_CLOSED_LOGS_MAX)
"""The plugin adds these too. They are from the blocks that have ended during the test, whose files are gone."""


@contextmanager
def show_on_failure(log: Log) -> Iterator[None]:
    """List a log in `open_logs` during the block. Then add its end to the block's exception, or else to `closed_logs`."""
    open_logs.append(log)
    try:
        yield
    except BaseException as error:
        if not isinstance(error, KeyboardInterrupt):
            error.add_note(f"\nLog of natsfleet {log.name}:\n{log.format_excerpt()}")
        raise
    else:
        with suppress(FileNotFoundError):  # The test has deleted its temporary directory.
            closed_logs.append(Excerpt(log.name, log.format_excerpt()))
    finally:
        open_logs.remove(log)
