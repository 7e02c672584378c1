"""What all operator commands share. Standard library only."""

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
    """The command cannot go on. The text is for the operator."""


def progress(text: str) -> None:
    """Prints a line at once, also into a pipe."""
    print(text, flush=True)


def exit_code_of(program: str, command: Callable[[], None]) -> int:
    """Runs a command and reports a failure without a traceback."""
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
def exclusive(state_file: Path) -> Iterator[None]:
    """Refuses a second command on the same state file."""
    with open(f"{state_file}.lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"another command is using {state_file}") from None
        yield
