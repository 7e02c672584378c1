"""Measures the longest wait of a bystander, from a process of its own.

Beside that, a thread can time the fsyncs of a file of its own. They show how long the disk makes any program wait.
"""

from __future__ import annotations

import abc
import contextlib
import multiprocessing
import multiprocessing.connection
import os
import select
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

_FSYNC_PAUSE_S = 0.01
_FSYNC_BYTES = 4096


class Series(abc.ABC):
    """Requests of one kind, one at a time. A series is copied to the probing process before it connects."""

    def __init__(self) -> None:
        self._waiting_since: float | None = None
        self._longest_s = 0.0

    @abc.abstractmethod
    def fileno(self) -> int:
        """Return the descriptor on which a response can arrive, or -1."""

    @abc.abstractmethod
    def send(self) -> None:
        """Send the next request, or repeat one that has failed."""

    @abc.abstractmethod
    def receive(self) -> None:
        """Read what has arrived."""

    def take(self) -> Waits:
        """Return the waits since the previous call."""
        open_s = self._open_s()
        waits, self._longest_s = Waits(longest_s=max(self._longest_s, open_s), open_s=open_s), 0.0
        return waits

    def _begin_wait(self) -> bool:
        """Begin a wait unless one is open, and return whether it is new."""
        if is_new := self._waiting_since is None:
            self._waiting_since = time.monotonic()
        return is_new

    def _end_wait(self) -> None:
        self._longest_s = max(self._longest_s, self._open_s())
        self._waiting_since = None

    def _open_s(self) -> float:
        return 0.0 if self._waiting_since is None else time.monotonic() - self._waiting_since


class Probe:
    """The probing process, which gives the next series its turn after each `pause_s`. Use as a context manager.

    `scratch_file` is on the disk of the stores.
    """

    def __init__(self, series: Sequence[Series], *, pause_s: float = 0.002, scratch_file: Path | None = None) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_run, args=(series, pause_s, scratch_file, theirs), daemon=True)
        self._process.start()
        theirs.close()

    def __enter__(self) -> Probe:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def take(self) -> Waits:
        """Return the waits since the previous call."""
        self._pipe.send(None)
        waits: Waits = self._pipe.recv()
        return waits


@dataclass(frozen=True, slots=True, kw_only=True)
class Waits:
    """The longest wait in a period, the longest of those that still last at its end, and the longest fsync."""

    longest_s: float
    open_s: float
    fsync_s: float = 0.0


class _Fsyncs:
    """Overwrites and fsyncs one page at intervals."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT)
        self._lock = threading.Lock()
        self._longest_s = 0.0
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while True:
            begin = time.monotonic()
            os.pwrite(self._descriptor, bytes(_FSYNC_BYTES), 0)
            os.fdatasync(self._descriptor)
            with self._lock:
                self._longest_s = max(self._longest_s, time.monotonic() - begin)
            time.sleep(_FSYNC_PAUSE_S)

    def take(self) -> float:
        with self._lock:
            longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s


def _run(
    series: Sequence[Series], pause_s: float, scratch_file: Path | None, pipe: multiprocessing.connection.Connection
) -> None:
    fsyncs = _Fsyncs(scratch_file) if scratch_file else None
    sent, due = 0, time.monotonic()
    with contextlib.suppress(EOFError):
        while True:
            if time.monotonic() >= due:
                series[sent % len(series)].send()
                sent, due = sent + 1, time.monotonic() + pause_s
            descriptors = [pipe.fileno(), *(one.fileno() for one in series if one.fileno() >= 0)]
            ready = select.select(descriptors, [], [], max(due - time.monotonic(), 0.0))[0]
            for one in series:
                if one.fileno() in ready:
                    one.receive()
            if pipe.fileno() in ready:
                pipe.recv()
                waits = [one.take() for one in series]
                longest_s, open_s = max(w.longest_s for w in waits), max(w.open_s for w in waits)
                pipe.send(Waits(longest_s=longest_s, open_s=open_s, fsync_s=fsyncs.take() if fsyncs else 0.0))
