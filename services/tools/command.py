"""Error handling, progress output and locking for operator commands. Standard library only."""

from __future__ import annotations

import fcntl
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.process.command_line import print_json, print_line

INTERRUPTED: Final = 130
TERMINATED: Final = 143
STOPPING: Final = threading.Event()
"""Set by a signal that the command handles, so that threads stop waiting."""
_TERMINATING: Final = threading.Event()


def progress(text: str) -> None:
    """Print a line and flush it, so that it appears immediately in a pipe."""
    print_line(text)


def _terminate(*_: object) -> None:
    _TERMINATING.set()
    STOPPING.set()
    signal.raise_signal(signal.SIGINT)  # `run_async` has its own handler for that


def run_command(
    program: str, command: Callable[[], Mapping[str, object]], *, as_json: bool = False, handles_sigterm: bool = False
) -> int:
    """Run a command and return its exit code. Failures are reported without a traceback.

    With `as_json`, stdout carries only the command's result. If it `handles_sigterm`, that ends it as Ctrl-C does.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    on_sigterm = signal.signal(signal.SIGTERM, _terminate) if handles_sigterm else None
    result: Mapping[str, object] = {}
    code, problem = 0, ""
    try:
        with redirect_stdout(sys.stderr if as_json else sys.stdout):
            result = command()
    except CommandError as error:
        code, problem, result = 1, str(error), error.result
    except OSError as error:
        code, problem = 1, str(error)
    except KeyboardInterrupt:
        code, problem = INTERRUPTED, "interrupted; run the same command to resume"
    finally:
        if on_sigterm is not None:
            signal.signal(signal.SIGTERM, on_sigterm)
    if code and _TERMINATING.is_set():
        code, problem = TERMINATED, "terminated; run the same command to resume"
    if problem:
        print(f"{program}: {problem}", file=sys.stderr)
    if as_json:
        print_json(result, error=problem)
    return code


@contextmanager
def lock_state_file(state_file: Path) -> Iterator[None]:
    """Lock a state file. Raise CommandError if another command holds the lock."""
    with open(f"{state_file}.lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandError(f"another command is using {state_file}") from None
        yield
