"""One run of a server: its processes, its ports and its log.

The server must run in a session of its own, and write a ports file into its folder when it is ready. nats-server does that
too, so the project's test kit uses this class for both servers.
"""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol
from urllib.parse import urlsplit

from natsfleet.shared.linux.process_table import is_busy, list_session
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.testing.errors import ServerError
from natsfleet.testing.sessions import end_session, signal_sessions
from natsfleet.testing.waiting import wait_until

STOP_TIMEOUT_S: Final = 10.0
LOG_TIMEOUT_S: Final = 5.0


class Process(Protocol):
    """The part of `subprocess.Popen` that a server needs."""

    @property
    def pid(self) -> int: ...

    def poll(self) -> int | None: ...

    def wait(self, timeout: float | None = None) -> int: ...

    def send_signal(self, signum: int, /) -> None: ...


def spawn(command: Sequence[str], *, environment: Mapping[str, str], log_path: Path) -> Process:
    """Start a command in a new session, in the folder of the log. Its output is appended to the log."""
    with log_path.open("ab") as log:
        return subprocess.Popen(
            command,
            cwd=log_path.parent,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


class ServerProcess:
    """A server that has been started with its log in its folder. Errors call it `label`, and include the log.

    `has_supervisor` is false for a server whose one process writes the log itself.
    """

    def __init__(
        self, process: Process, *, label: str, log_path: Path, start_timeout_s: float, has_supervisor: bool = True
    ) -> None:
        self._process = process
        self._label = label
        self._log_path = log_path
        self._start_timeout_s = start_timeout_s
        self._has_supervisor = has_supervisor
        self._ports: dict[str, list[str]] = {}

    @property
    def pid(self) -> int:
        """The pid of the main process, which receives signals."""
        return self._process.pid

    @property
    def is_ready(self) -> bool:
        """Whether `wait_ready` has seen the server's ports."""
        return bool(self._ports)

    def is_running(self) -> bool:
        """Return whether the main process is still running."""
        return self._process.poll() is None

    def descendants(self) -> list[int]:
        """Return the pids of the server's running processes."""
        return list_session(self.pid)

    def port(self, listener: str) -> int:
        """Return a listener's port, by its name in the ports file."""
        if listener not in self._ports:
            raise ServerError(f"the ports file has no {listener!r} listener: {self._ports}")
        port = urlsplit(self._ports[listener][0]).port
        if port is None:
            raise ServerError(f"no port in {self._ports[listener]}")
        return port

    def log_text(self) -> str:
        """Return the server's stdout and stderr, with every line that one of its processes has logged so far.

        A role may log an event after it has answered the client, so a test must wait for such a line.
        """
        self.wait_for_log_writer()
        return self._log_path.read_text(errors="replace")

    def wait_for_log_writer(self) -> None:
        """Wait until the supervisor is idle, stopped or gone.

        A role logs a line by writing it to its control channel, and that write wakes the supervisor. The supervisor
        has one thread, which goes back to sleep only when it has copied the lines of all channels to the log. A
        supervisor that stays busy, for example with a flood of traces, is not waited for beyond a time limit.
        """
        if self._has_supervisor and self.is_ready:
            wait_until(lambda: not is_busy(self.pid), within_s=LOG_TIMEOUT_S)

    def build_error(self, what: str) -> ServerError:
        """Return an error that says what the server has done, and has its log."""
        return ServerError(f"{self._label} {what}:\n{self.log_text()}")

    def wait_ready(self) -> None:
        """Wait for the ports file, which the server writes once it is ready."""
        if not self._ports and not wait_until(self._read_ports_file, within_s=self._start_timeout_s):
            raise self.build_error(f"wrote no ports file in {self._start_timeout_s} s")

    def _read_ports_file(self) -> bool:
        if not self.is_running():
            raise self.build_error(f"exited with {self._process.poll()}")
        for path in self._log_path.parent.glob(f"*_{self.pid}.ports"):
            try:
                self._ports = decode_json(path.read_bytes(), dict[str, list[str]])
            except InvalidJsonError:  # It is still being written.
                return False
        return bool(self._ports)

    def signal(self, signum: int) -> None:
        """Send a signal to the main process only."""
        self._process.send_signal(signum)

    def kill(self) -> None:
        """Send SIGKILL to all of the server's processes."""
        signal_sessions([self.pid], signal.SIGKILL)

    def wait_exit(self, *, within_s: float = STOP_TIMEOUT_S) -> int:
        """Wait for the main process to exit and return its exit code."""
        try:
            return self._process.wait(within_s)
        except subprocess.TimeoutExpired:
            raise self.build_error(f"did not exit in {within_s} s") from None

    def assert_no_processes_left(self, *, within_s: float = STOP_TIMEOUT_S) -> None:
        """Fail unless all of the server's processes exit within the timeout."""
        if not wait_until(lambda: not self.descendants(), within_s=within_s):
            raise self.build_error(f"left processes {self.descendants()} behind")

    def shut_down(self, signum: int, *, within_s: float = STOP_TIMEOUT_S) -> None:
        """Send a signal that stops the server, and verify that none of its processes remain."""
        self.signal(signum)
        self.wait_exit(within_s=within_s)
        self.assert_no_processes_left()

    def end(self) -> bool:
        """Kill whatever remains of the server, and wait for that. Return whether all its processes are gone."""
        self.kill()
        if self.is_running():
            # A process that has just been forked is not in its own session yet, so `kill` has missed it.
            self.signal(signal.SIGKILL)
            self._process.wait()
        return end_session(self.pid)
