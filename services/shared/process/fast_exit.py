"""Fast process exit that skips interpreter shutdown."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import NoReturn


def exit_immediately(code: int) -> NoReturn:
    """Flush output and exit without running atexit handlers."""
    flush_output()
    os._exit(code & 0xFF)


def flush_output() -> None:
    """Flush stdout and stderr, ignoring errors."""
    for stream in (sys.stdout, sys.stderr):
        # The stream is None if its descriptor was closed at startup.
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()
