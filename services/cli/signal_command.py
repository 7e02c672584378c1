"""`--signal command[=target]`: send a signal to a running server.

`parse_request` and `resolve_targets` do no I/O; `send_signal` reads /proc and the pid file. Error messages match
nats-server's, including line breaks.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from natsfleet.shared.linux.process_table import list_pids, read_process_name
from natsfleet.shared.telemetry.release import SERVER_PROGRAM
from natsfleet.shared.wire.integers import parse_int64

COMMANDS: Final = {
    "stop": signal.SIGKILL,
    "quit": signal.SIGINT,
    "term": signal.SIGTERM,
    "reopen": signal.SIGUSR1,
    "reload": signal.SIGHUP,
    "ldm": signal.SIGUSR2,
}
_PID_FILE_BYTES_MAX: Final = 4_096


class SignalCommandError(Exception):
    """The signal command failed. The message is printed after `nats-server: `."""


class SignalRequest(Struct, frozen=True, kw_only=True):
    """A parsed `--signal` value. `target` is a pid, a pid prefix followed by `*`, a pid file path, or empty."""

    command: str
    target: str


def parse_request(text: str) -> SignalRequest:
    """Parse a `--signal` value. Raises SignalCommandError."""
    command, *rest = text.split("=")
    if len(rest) > 1:
        raise SignalCommandError(f"invalid signal parameters: [{' '.join(rest[1:])}]")
    return SignalRequest(command=command, target=rest[0] if rest else "")


def resolve_targets(target: str, *, running: Sequence[int]) -> list[int]:
    """Return the pids that match `target`, given the local servers in `running`. Raises SignalCommandError."""
    digits, is_glob = target.removesuffix("*"), target.endswith("*")
    if digits and not _is_pid(digits):
        raise SignalCommandError(f"invalid pid: {digits}")
    if digits and not is_glob:
        return [int(digits)]
    if len(running) > 1 and not is_glob:
        listed = "".join(f"\n{pid}" for pid in running)
        raise SignalCommandError(f"multiple {SERVER_PROGRAM} processes running:{listed}")
    if not running:
        raise SignalCommandError(f"no {SERVER_PROGRAM} processes running")
    return [pid for pid in running if str(pid).startswith(digits)]


def send_signal(text: str) -> None:
    """Execute a `--signal` command. Raises SignalCommandError."""
    request = parse_request(text)
    target = _read_pid_file(request.target)
    needs_list = not target or target.endswith("*")
    targets = resolve_targets(target, running=find_server_pids() if needs_list else ())
    if request.command not in COMMANDS:
        raise SignalCommandError(f'unknown signal "{request.command}"')
    failures = ""
    for pid in targets:
        try:
            os.kill(pid, COMMANDS[request.command])
        except (OSError, OverflowError) as error:
            reason = os.strerror(error.errno or 0) if isinstance(error, OSError) else "no such process"
            failures += f'\nsignal "{request.command}" {pid}: {reason[:1].lower()}{reason[1:]}'
    if failures:
        raise SignalCommandError(failures)


def find_server_pids() -> list[int]:
    """Return the pids of other processes whose name contains `nats-server`, like `pgrep`."""
    return [pid for pid in list_pids() if pid != os.getpid() and SERVER_PROGRAM in read_process_name(pid)]


def _read_pid_file(target: str) -> str:
    if not target:
        return target
    try:
        with open(target, encoding="utf-8", errors="replace") as file:
            return file.read(_PID_FILE_BYTES_MAX).strip()
    except (OSError, ValueError):
        return target


def _is_pid(text: str) -> bool:
    """Refuse zero and negative numbers, with which `kill` signals a process group or every process."""
    return (parse_int64(text) or 0) > 0
