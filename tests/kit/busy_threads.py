"""Makes a server's thread compute, through an LD_PRELOAD library (`busy_threads.c`)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.kit.preload import build_preload_library


class BusyThreads:
    """Controls the servers that run with `environment`."""

    def __init__(self, directory: Path) -> None:
        self._control = directory / "busy-thread"

    def environment(self) -> dict[str, str]:
        return {"LD_PRELOAD": str(build_preload_library("busy_threads")), "BUSY_THREAD_CONTROL": str(self._control)}

    @contextmanager
    def computing(self, thread: str) -> Iterator[None]:
        """Keep the threads of this name in their next step until the block ends."""
        self._control.symlink_to(thread)
        try:
            yield
        finally:
            self._control.unlink()
