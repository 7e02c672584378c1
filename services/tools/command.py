"""Error handling, progress output and locking for operator commands. Standard library only."""

from __future__ import annotations

import fcntl
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

INTERRUPTED: Final = 130


class CommandError(Exception):
    """A fatal command error, with a message for the operator."""


def progress(text: str) -> None:
    """Print a line and flush it, so that it appears immediately in a pipe."""
    print(text, flush=True)


def run_command(program: str, command: Callable[[], None]) -> int:
    """Run a command and return its exit code. Failures are reported without a traceback."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        command()
    except (CommandError, OSError) as error:
        print(f"{program}: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print(f"{program}: interrupted; run the same command to resume", file=sys.stderr)
        return INTERRUPTED
    return 0


@contextmanager
def lock_state_file(state_file: Path) -> Iterator[None]:
    """Lock a state file. Raise CommandError if another command holds the lock."""
    with open(f"{state_file}.lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"another command is using {state_file}") from None
        yield
