"""Starts a server under test, real or ours, and proves that nothing of it is left afterwards.

Both kinds are started the same way: a configuration file, flags, free ports, and a ports file that says which ports
they got. A server that does not come up fails the test with its whole log. Each server has a session of its own, by which
all its processes are found; they are terminated by process id.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from enum import Enum
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import trio

from tests.kit.warm_starts import REPOSITORY, warm_starts

START_S = 20.0
STOP_S = 10.0
POLL_S = 0.003
FREE_PORT = "127.0.0.1:-1"


class ServerFailed(AssertionError):
    """A server did not start, did not stop, or left something behind; the message carries its log."""


class ServerKind(Enum):
    """Which server a test runs against."""

    REAL = "real"
    OURS = "ours"

    def command(self) -> list[str]:
        """The words before the first flag."""
        match self:
            case ServerKind.REAL:
                return [find_real_server()]
            case ServerKind.OURS:
                return [find_command(), "server"]


def find_command() -> str:
    """The command `natsfleet` that `make build` puts beside the interpreter."""
    command = Path(sys.executable).with_name("natsfleet")
    if not command.exists():
        raise ServerFailed(f"wanted the command {command}; `make build` writes it")
    return str(command)


def find_real_server() -> str:
    """The nats-server binary on PATH or beside the running interpreter; a missing one is an error, never a skip."""
    beside = Path(sys.executable).with_name("nats-server")
    found = shutil.which("nats-server") or (str(beside) if beside.exists() else None)
    if found is None:
        raise ServerFailed(
            "wanted a nats-server binary on PATH or beside the interpreter; tests/interop/install gets it"
        )
    return found


def within(network: str) -> list[str]:
    """What runs a command in a network namespace."""
    return ["ip", "netns", "exec", network] if network else []


def server_environment() -> dict[str, str]:
    """The environment of a started server: ours, plus what makes `-m services...` importable from any directory."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("NATS")}
    environment["PYTHONPATH"] = str(REPOSITORY)
    return environment


class Server:
    """One running server process with its ports, log and signals. Blocking; `running_server` is the async door."""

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
    ) -> None:
        self.kind = kind
        self.host = listen.rpartition(":")[0]
        """Where clients reach it."""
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
        # What is loaded before the program has to come with the program.
        is_warm = kind is ServerKind.OURS and "LD_PRELOAD" not in environment and not wrapper
        self._process = (
            warm_starts().start(
                subcommand, *flags, environment=environment, cwd=REPOSITORY, output=self._log_path, network=network
            )
            if is_warm
            else self._executed(
                [*within(network), *wrapper, *([executable] if executable else kind.command()), *flags], environment
            )
        )

    def _executed(self, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        with self._log_path.open("wb") as log:
            return subprocess.Popen(
                command, cwd=self.folder, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                start_new_session=True,
            )  # fmt: skip

    def write_config(self, config: str) -> None:
        """Replaces the configuration file (for a reload); the test's own folder is available as `$FOLDER`."""
        self.config_path.write_text(self.fixed_lines + config.replace("$FOLDER", str(self.folder)))

    @property
    def pid(self) -> int:
        """The process that was started: the one that signals go to."""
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
        """The port of one listener, by its name in the ports file."""
        if listener not in self._ports:
            raise ServerFailed(f"the ports file names no {listener!r} listener: {self._ports}")
        port = urlsplit(self._ports[listener][0]).port
        if port is None:
            raise ServerFailed(f"no port in {self._ports[listener]}")
        return port

    def log_text(self) -> str:
        """Everything the server wrote to stdout and stderr so far."""
        return self._log_path.read_text(errors="replace")

    def is_running(self) -> bool:
        """Whether the started process still lives."""
        return self._process.poll() is None

    def signal(self, number: int) -> None:
        """Sends a signal to the started process, and to it alone."""
        self._process.send_signal(number)

    def wait_ready(self) -> None:
        """Waits for the ports file, which a server writes when it serves."""
        deadline = time.monotonic() + START_S
        while not self._ports:
            if not self.is_running():
                raise ServerFailed(
                    f"{self.kind.value} server exited with {self._process.returncode}:\n{self.log_text()}"
                )
            if time.monotonic() > deadline:
                raise ServerFailed(f"{self.kind.value} server wrote no ports file in {START_S} s:\n{self.log_text()}")
            self._read_ports_file()
            time.sleep(POLL_S)

    def _read_ports_file(self) -> None:
        for path in self.folder.glob(f"*_{self.pid}.ports"):
            try:
                self._ports = json.loads(path.read_text())
            except ValueError:  # still being written
                self._ports = {}

    def wait_exit(self, *, within_s: float = STOP_S) -> int:
        """Waits for the started process to exit by itself and returns its exit code."""
        try:
            return self._process.wait(within_s)
        except subprocess.TimeoutExpired:
            raise ServerFailed(f"{self.kind.value} server did not exit in {within_s} s:\n{self.log_text()}") from None

    def stop(self) -> None:
        """Terminates the server, verifies that none of its processes is left, and removes its folder."""
        try:
            if self.is_running():
                self.signal(signal.SIGTERM)
            self.wait_exit()
            self.check_nothing_left()
        finally:
            self.discard()

    def kill(self) -> None:
        """Kills all processes of the server at once."""
        for pid in self.descendants():
            with suppress(ProcessLookupError):  # it went with another one
                os.kill(pid, signal.SIGKILL)

    def discard(self) -> None:
        """Kills whatever is left, without asking, and removes the folder."""
        self.kill()
        if self._process.poll() is None:
            self._process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)

    def check_nothing_left(self, *, within_s: float = STOP_S) -> None:
        """Fails unless every process that descends from this server is gone."""
        deadline = time.monotonic() + within_s
        while left := self.descendants():
            if time.monotonic() > deadline:
                raise ServerFailed(f"{self.kind.value} server left processes {left} behind:\n{self.log_text()}")
            time.sleep(POLL_S)

    def role_pid(self, name: str) -> int:
        """The process that `ps` shows under this name, such as `nf-router`."""
        for pid in self.descendants():
            with suppress(FileNotFoundError, ProcessLookupError):
                if Path(f"/proc/{pid}/comm").read_text().strip() == name:
                    return pid
        raise ServerFailed(f"no process is called {name}:\n{self.log_text()}")

    def descendants(self) -> list[int]:
        """The living processes of this server."""
        return [pid for pid in _process_ids() if _is_of_session(pid, self.pid)]


def _process_ids() -> list[int]:
    return [int(entry) for entry in os.listdir("/proc") if entry.isdigit()]


def _is_of_session(pid: int, session: int) -> bool:
    with suppress(ProcessLookupError, PermissionError, FileNotFoundError):
        # What is dead already is only not waited for.
        return os.getsid(pid) == session and _state(pid) not in "ZX"
    return False


def _state(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()[0]


def start_server(kind: ServerKind, *, config: str = "", **options: Any) -> Server:
    """Starts a server and waits until it serves; the caller owes it a `stop()`. Fails with the log.

    Options: `args` (flags), `files` (name to text, written to `$FOLDER`), `monitoring` (HTTP on a free port), `listen`,
    `network` (the name of a network namespace), `more_environment`, `subcommand`.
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
    """A server that serves inside the block; options as for `start_server`."""
    server = await trio.to_thread.run_sync(lambda: start_server(kind, config=config, **options))
    try:
        yield server
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(server.stop)


def refused_start(kind: ServerKind, *, config: str, args: Sequence[str] = ()) -> tuple[int, str]:
    """Starts a server that must refuse its configuration; returns its exit code and everything it printed."""
    server = Server(kind, config=config, args=args)
    try:
        code = server.wait_exit()
        return code, server.log_text()
    finally:
        server.discard()
