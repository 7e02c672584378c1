"""A self-pipe that delivers signals to a poll loop in order."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from types import FrameType
from typing import Final

from natsfleet.shared.linux.process import open_pipe

_READ_BYTES: Final = 512


class SignalPipe:
    """Catches the given signals and queues them for `read`. Create at most one per process."""

    __slots__ = ("_read_fd", "_write_fd")

    def __init__(self, signals: Iterable[int]) -> None:
        self._read_fd, self._write_fd = open_pipe(is_blocking=False)
        signal.set_wakeup_fd(self._write_fd, warn_on_full_buffer=False)
        for signum in signals:
            signal.signal(signum, _take_no_action)

    def fileno(self) -> int:
        """Return the descriptor to poll for reading."""
        return self._read_fd

    def read(self) -> list[int]:
        """Return the signals received since the last call."""
        try:
            return list(os.read(self._read_fd, _READ_BYTES))
        except BlockingIOError:
            return []


def _take_no_action(signum: int, frame: FrameType | None) -> None:
    """Do nothing; the wakeup descriptor already records the signal."""
