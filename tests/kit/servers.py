"""Start a server under test (natsfleet or nats-server) and verify that it leaves no processes behind.

Both kinds are started with a configuration file, flags and free ports, and report their ports in a ports file. If a
server fails to start, the test fails with its full log. Each server runs in its own session, which is used to find its
processes; they are killed by pid.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from enum import Enum
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import trio

from natsfleet.shared.telemetry.boundary import REPORT_FILE_VARIABLE
from tests.kit.eventually import eventually_blocking
from tests.kit.warm_starts import REPOSITORY, warm_starts

START_TIMEOUT_S = 20.0
STOP_TIMEOUT_S = 10.0
LOG_TIMEOUT_S = 5.0
POLL_S = 0.003
FREE_PORT = "127.0.0.1:-1"


class ServerError(AssertionError):
    """A server failed to start or stop, or leaked processes. The message includes its log."""


class ServerKind(Enum):
    """Which server a test runs against."""

    NATS_SERVER = "real"
    NATSFLEET = "ours"

    def command(self) -> list[str]:
        """Return the command that starts this kind of server, without flags."""
        match self:
            case ServerKind.NATS_SERVER:
                return [find_nats_server()]
            case ServerKind.NATSFLEET:
                return [find_natsfleet(), "server"]


def find_natsfleet() -> str:
    """Return the path of the `natsfleet` executable that `make build` installs next to the interpreter."""
    command = Path(sys.executable).with_name("natsfleet")
    if not command.exists():
        raise ServerError(f"{command} not found; run `make build`")
    return str(command)


def find_nats_server() -> str:
    """Find nats-server on PATH or next to the interpreter.

    If it is missing, the test fails instead of being skipped.
    """
    venv_binary = Path(sys.executable).with_name("nats-server")
    found = shutil.which("nats-server") or (str(venv_binary) if venv_binary.exists() else None)
    if found is None:
        raise ServerError("nats-server not found on PATH or next to the interpreter; run tests/interop/install")
    return found


def netns_prefix(network: str) -> list[str]:
    """Return the command prefix for running in a network namespace, if one is given."""
    return ["ip", "netns", "exec", network] if network else []


def server_environment() -> dict[str, str]:
    """Return the current environment without the caller's `NATS*` settings and with the repository on PYTHONPATH."""
    environment = {
        key: value for key, value in os.environ.items() if key == REPORT_FILE_VARIABLE or not key.startswith("NATS")
    }
    environment["PYTHONPATH"] = str(REPOSITORY)
    return environment


class Server:
    """A server process with its ports and log. Methods block; async tests use `running_server`."""

    def __init__(
        self,
        kind: ServerKind,
        *,
        config: str,
        args: Sequence[str] = (),
        files: Mapping[str, str] | None = None,
        monitoring: bool = False,
        listen: str = FREE_PORT,
        more_environment: Mapping[str, str] | None = None,
        network: str = "",
        subcommand: str = "server",
        wrapper: Sequence[str] = (),
        executable: str = "",
        build: Path | None = None,
    ) -> None:
        self.kind = kind
        self.host = listen.rpartition(":")[0]
        """The host that clients connect to."""
        self.folder = Path(tempfile.mkdtemp(prefix=f"natsfleet-{kind.value}-"))
        self.config_path = self.folder / "server.conf"
        self._log_path = self.folder / "stderr.log"
        self._log_path.touch()
        self._ports: dict[str, list[str]] = {}
        for name, text in (files or {}).items():
            (self.folder / name).write_text(text)
        self.fixed_lines = f'listen: "{listen}"\n' + (f'http: "{FREE_PORT}"\n' if monitoring else "")
        self.write_config(config)
        flags = ["-c", str(self.config_path), "--ports_file_dir", str(self.folder), *args]
        environment = server_environment() | dict(more_environment or {})
        if build is not None:
            del environment["PYTHONPATH"]
            executable, flags = str(build / "bin/natsfleet"), [subcommand, *flags]
        # LD_PRELOAD, wrappers and other builds need a real exec, so they cannot use the fork server.
        use_fork_server = kind is ServerKind.NATSFLEET and "LD_PRELOAD" not in environment and not (wrapper or build)
        self._process = (
            warm_starts().start(
                subcommand, *flags, environment=environment, cwd=REPOSITORY, output=self._log_path, network=network
            )
            if use_fork_server
            else self._spawn(
                [*netns_prefix(network), *wrapper, *([executable] if executable else kind.command()), *flags],
                environment,
            )
        )

    def _spawn(self, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        with self._log_path.open("wb") as log:
            return subprocess.Popen(
                command,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def write_config(self, config: str) -> None:
        """Replace the configuration file, for example before a reload. `$FOLDER` expands to the server's directory."""
        if (
            self.kind is ServerKind.NATSFLEET
            and (workers := os.environ.get("STREAM_WORKERS"))
            and "stream_workers" not in config
        ):
            config += f"\nfleet {{ stream_workers: {workers} }}\n"
        self.config_path.write_text(self.fixed_lines + config.replace("$FOLDER", str(self.folder)))

    @property
    def pid(self) -> int:
        """The pid of the main process, which receives signals."""
        return self._process.pid

    @property
    def client_port(self) -> int:
        """The port that clients connect to."""
        return self.port("nats")

    @property
    def websocket_port(self) -> int:
        """The port of the websocket listener."""
        return self.port("websocket")

    @property
    def monitor_port(self) -> int:
        """The port of the monitoring HTTP listener."""
        return self.port("monitoring")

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

        A role may log an event after it has answered the client. Wait for such a line with `eventually`.
        """
        if self.kind is ServerKind.NATSFLEET and self.is_ready:
            self._wait_for_log_writer()
        return self._log_path.read_text(errors="replace")

    def _wait_for_log_writer(self) -> None:
        """Wait until the supervisor is idle, stopped or gone.

        A role logs a line by writing it to its control channel, and that write wakes the supervisor. The supervisor
        has one thread, which goes back to sleep only when it has copied the lines of all channels to the log. A
        supervisor that stays busy, for example with a flood of traces, is not waited for beyond a time limit.
        """
        with suppress(TimeoutError):
            eventually_blocking(
                lambda: not _is_busy(self.pid), within_s=LOG_TIMEOUT_S, poll_s=POLL_S, error=TimeoutError
            )

    @property
    def is_ready(self) -> bool:
        """Whether `wait_ready` has seen the server's ports."""
        return bool(self._ports)

    def is_running(self) -> bool:
        """Return whether the main process is still running."""
        return self._process.poll() is None

    def signal(self, signum: int) -> None:
        """Send a signal to the main process only."""
        self._process.send_signal(signum)

    def wait_ready(self) -> None:
        """Wait for the ports file, which the server writes once it is ready."""

        def is_ready() -> bool:
            if not self.is_running():
                raise ServerError(
                    f"{self.kind.value} server exited with {self._process.returncode}:\n{self.log_text()}"
                )
            self._read_ports_file()
            return bool(self._ports)

        def describe_timeout() -> ServerError:
            return ServerError(
                f"{self.kind.value} server wrote no ports file in {START_TIMEOUT_S} s:\n{self.log_text()}"
            )

        if not self._ports:
            eventually_blocking(is_ready, within_s=START_TIMEOUT_S, poll_s=POLL_S, error=describe_timeout)

    def _read_ports_file(self) -> None:
        for path in self.folder.glob(f"*_{self.pid}.ports"):
            try:
                self._ports = json.loads(path.read_text())
            except ValueError:  # still being written
                self._ports = {}

    def wait_exit(self, *, within_s: float = STOP_TIMEOUT_S) -> int:
        """Wait for the main process to exit and return its exit code."""
        try:
            return self._process.wait(within_s)
        except subprocess.TimeoutExpired:
            raise ServerError(f"{self.kind.value} server did not exit in {within_s} s:\n{self.log_text()}") from None

    def stop(self) -> None:
        """Terminate the server, verify that none of its processes remain, and remove its directory."""
        try:
            if self.is_running():
                self.signal(signal.SIGTERM)
            self.wait_exit()
            self.assert_no_processes_left()
        finally:
            self.discard()

    def kill(self) -> None:
        """Send SIGKILL to all of the server's processes."""
        for pid in self.descendants():
            with suppress(ProcessLookupError):  # already exited with its parent
                os.kill(pid, signal.SIGKILL)

    def crash(self) -> None:
        """Kill the server, wait until all of its processes are gone, and remove its directory."""
        self.kill()
        self.assert_no_processes_left()
        self.discard()

    def discard(self) -> None:
        """Kill any remaining processes and remove the server's directory."""
        self.kill()
        if self._process.poll() is None:
            # A process that has just been forked is not in its own session yet, so `kill` has missed it.
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()
            self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def assert_no_processes_left(self, *, within_s: float = STOP_TIMEOUT_S) -> None:
        """Fail unless all of the server's processes exit within the timeout."""
        eventually_blocking(
            lambda: not self.descendants(),
            within_s=within_s,
            poll_s=POLL_S,
            error=lambda: ServerError(
                f"{self.kind.value} server left processes {self.descendants()} behind:\n{self.log_text()}"
            ),
        )

    def find_role_pid(self, name: str) -> int | None:
        """Return the pid of the process with this name in `ps`, such as `nf-router`, or None if it is not running."""
        for pid in self.descendants():
            with suppress(FileNotFoundError, ProcessLookupError):  # It can exit before the open or before the read.
                if Path(f"/proc/{pid}/comm").read_text().strip() == name:
                    return pid
        return None

    def role_pid(self, name: str) -> int:
        """Return the pid of a process that must be running."""
        if (pid := self.find_role_pid(name)) is None:
            raise ServerError(f"no process named {name}:\n{self.log_text()}")
        return pid

    def descendants(self) -> list[int]:
        """Return the pids of the server's running processes."""
        return [pid for pid in _process_ids() if _is_in_session(pid, self.pid)]


def _process_ids() -> list[int]:
    return [int(entry) for entry in os.listdir("/proc") if entry.isdigit()]


def _is_in_session(pid: int, session: int) -> bool:
    with suppress(ProcessLookupError, PermissionError, FileNotFoundError):
        return os.getsid(pid) == session and not _has_exited(pid)
    return False


def _has_exited(pid: int) -> bool:
    """A process is a zombie once its main thread has ended, but it holds its ports and locks until the last one has."""
    fields = _read_status(pid)
    state, threads = fields[0], int(fields[17])
    return state in "ZX" and threads <= 1


def _is_busy(pid: int) -> bool:
    """Return whether a process is running, or is waiting for a core or for the disk."""
    with suppress(ProcessLookupError, FileNotFoundError):
        return _read_status(pid)[0] in "RD"
    return False


def _read_status(pid: int) -> list[str]:
    """Return the fields of `/proc/PID/stat` that follow the name."""
    return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()


def start_server(kind: ServerKind, *, config: str = "", **options: Any) -> Server:
    """Start a server and wait until it is ready, or fail with its log. The caller must call `stop()`.

    Options: `args` (flags), `files` (name to contents, written to `$FOLDER`), `monitoring` (HTTP on a free port),
    `listen`, `network` (a network namespace), `more_environment`, `subcommand`, `build` (another virtual environment).
    """
    server = Server(kind, config=config, **options)
    try:
        server.wait_ready()
    except BaseException:
        server.discard()
        raise
    return server


@asynccontextmanager
async def running_server(kind: ServerKind, *, config: str = "", **options: Any) -> AsyncIterator[Server]:
    """Run a server for the duration of the block. Takes the same options as `start_server`."""
    server = await trio.to_thread.run_sync(lambda: start_server(kind, config=config, **options))
    try:
        yield server
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(server.stop)


def expect_start_failure(kind: ServerKind, *, config: str, args: Sequence[str] = ()) -> tuple[int, str]:
    """Start a server that must reject its configuration, and return its exit code and output."""
    server = Server(kind, config=config, args=args)
    try:
        code = server.wait_exit()
        return code, server.log_text()
    finally:
        server.discard()
