"""Sets the process name and arguments shown by `ps` and `pgrep`. Linux only.

Tools find the server by the name `nats-server`, command-line secrets must be hidden, and roles should be
distinguishable from the supervisor. Failures are ignored. Both values are written through /proc because loading ctypes
would delay the first fork.
"""

from __future__ import annotations

import os
from typing import Final

COMM_BYTES_MAX: Final = 15
_ARG_START, _ARG_END = 47, 48  # Zero-based field indexes in /proc/self/stat; see proc(5).


def set_process_name(name: str) -> None:
    """Set the process name, truncated to the kernel's limit of 15 bytes."""
    _write("/proc/self/comm", name.encode()[:COMM_BYTES_MAX])


def set_arguments(argv: list[str]) -> None:
    """Overwrite the visible arguments, truncated to the length of the original ones."""
    try:
        with open("/proc/self/stat", "rb") as stat:
            # The parenthesized name may contain any character, so split after the last parenthesis.
            fields = stat.read().rpartition(b")")[2].split()
        start, end = int(fields[_ARG_START - 2]), int(fields[_ARG_END - 2])
        capacity = end - start
        if start <= 0 or capacity <= 0:
            return
        text = b"\0".join(os.fsencode(arg) for arg in argv)[: capacity - 1]
        memory = os.open("/proc/self/mem", os.O_RDWR | os.O_CLOEXEC)
        try:
            os.pwrite(memory, text.ljust(capacity, b"\0"), start)
        finally:
            os.close(memory)
    except (OSError, ValueError, IndexError):
        return


def read_arguments() -> list[str]:
    """Return this process's command line, including the interpreter."""
    try:
        with open("/proc/self/cmdline", "rb") as cmdline:
            return [os.fsdecode(arg) for arg in cmdline.read().rstrip(b"\0").split(b"\0")]
    except OSError:
        return []


def _write(path: str, text: bytes) -> None:
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    except OSError:
        return
    try:
        os.write(fd, text)
    except OSError:
        pass
    finally:
        os.close(fd)
