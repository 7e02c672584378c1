"""Suspends one thread of another process while its other threads keep running.

This uses ptrace, so the server needs no test hook. The kernel resumes the thread if the tracer dies.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

PTRACE_DETACH: Final = 17
PTRACE_SEIZE: Final = 0x4206
PTRACE_INTERRUPT: Final = 0x4207
WAIT_FOR_THREADS: Final = 0x40000000

_libc = ctypes.CDLL(None, use_errno=True)
_libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]
_libc.ptrace.restype = ctypes.c_long


def _ptrace(request: int, thread: int) -> None:
    if _libc.ptrace(request, thread, None, None) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"ptrace of thread {thread}: {os.strerror(number)}; ptrace permission is required")


@contextmanager
def paused_thread(thread: int) -> Iterator[None]:
    """Suspend the thread within the block. Enter and exit the block on the same thread."""
    _ptrace(PTRACE_SEIZE, thread)
    _ptrace(PTRACE_INTERRUPT, thread)
    os.waitpid(thread, WAIT_FOR_THREADS)
    try:
        yield
    finally:
        _ptrace(PTRACE_DETACH, thread)


def cpu_ticks(pid: int) -> int:
    """Return a process's CPU time in clock ticks."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return int(fields[11]) + int(fields[12])


def are_stopped(pids: list[int]) -> bool:
    """Return whether SIGSTOP has reached every thread of these processes. On a busy machine they run on for a moment."""
    threads = [thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()]
    try:
        return all((thread / "stat").read_text().rpartition(") ")[2].startswith("T") for thread in threads)
    except (FileNotFoundError, ProcessLookupError):  # A thread has ended, so its process was still running.
        return False
