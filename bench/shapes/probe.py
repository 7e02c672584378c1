"""Measures the longest wait of another account, from a process of its own.

The account publishes to several streams in turn and lists them, so that it meets the stream workers and the control
plane of every node. A request that fails or gets no response is repeated, and the wait lasts until one succeeds.

Beside that, a thread times the fsyncs of a file of its own. They show how long the disk makes any program wait.
"""

from __future__ import annotations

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

from bench.kit.api_client import API_PREFIX, ApiClient

USER = "other"
_PAUSE_S = 0.002
_REPEAT_S = 0.1
_CONNECT_S = 1.0
_FSYNC_PAUSE_S = 0.01
_FSYNC_BYTES = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A subject to send requests to, and the port of the node that gets them."""

    port: int
    subject: str


def list_targets(ports: Sequence[int], streams: Sequence[str]) -> list[Target]:
    """Return a publish to each stream, through the nodes in turn, and an API request."""
    subjects = [*streams, f"{API_PREFIX}STREAM.NAMES"]
    return [Target(port=ports[number % len(ports)], subject=subject) for number, subject in enumerate(subjects)]


class Probe:
    """The probing process. `scratch_file` is on the disk of the stores. Use as a context manager."""

    def __init__(self, targets: Sequence[Target], scratch_file: Path) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_run, args=(targets, scratch_file, theirs), daemon=True)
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


class _Series:
    """The requests to one target, one at a time."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._client: ApiClient | None = None
        self._sent_at = 0.0
        self._first_token = 0
        self._waiting_since: float | None = None
        self._longest_s = 0.0

    def fileno(self) -> int:
        return self._client.fileno() if self._client else -1

    def send(self) -> None:
        now = time.monotonic()
        is_new = self._waiting_since is None
        if is_new:
            self._waiting_since = now
        elif now - self._sent_at < _REPEAT_S:
            return
        self._sent_at = now
        try:
            self._client = self._client or ApiClient(self._target.port, user=USER, timeout_s=_CONNECT_S)
            token = self._client.send(self._target.subject)
        except OSError:
            self._disconnect()
            return
        if is_new:
            self._first_token = token

    def receive(self) -> None:
        try:
            responses = self._client.receive(0.0) if self._client else []
        except OSError:
            self._disconnect()
            return
        if any(response.succeeded and response.token >= self._first_token for response in responses):
            self._longest_s = max(self._longest_s, self._open_s())
            self._waiting_since = None

    def take(self) -> Waits:
        open_s = self._open_s()
        waits, self._longest_s = Waits(longest_s=max(self._longest_s, open_s), open_s=open_s), 0.0
        return waits

    def _open_s(self) -> float:
        return 0.0 if self._waiting_since is None else time.monotonic() - self._waiting_since

    def _disconnect(self) -> None:
        if self._client:
            self._client.__exit__()
        self._client, self._first_token = None, 0


def _run(targets: Sequence[Target], scratch_file: Path, pipe: multiprocessing.connection.Connection) -> None:
    series, fsyncs = [_Series(target) for target in targets], _Fsyncs(scratch_file)
    sent, due = 0, time.monotonic()
    with contextlib.suppress(EOFError):
        while True:
            if time.monotonic() >= due:
                series[sent % len(series)].send()
                sent, due = sent + 1, time.monotonic() + _PAUSE_S
            descriptors = [pipe.fileno(), *(one.fileno() for one in series if one.fileno() >= 0)]
            ready = select.select(descriptors, [], [], max(due - time.monotonic(), 0.0))[0]
            for one in series:
                if one.fileno() in ready:
                    one.receive()
            if pipe.fileno() in ready:
                pipe.recv()
                waits = [one.take() for one in series]
                longest_s, open_s = max(w.longest_s for w in waits), max(w.open_s for w in waits)
                pipe.send(Waits(longest_s=longest_s, open_s=open_s, fsync_s=fsyncs.take()))
