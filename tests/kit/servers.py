"""Start a server under test (natsfleet or nats-server) and verify that it leaves no processes behind.

Both kinds are started with a configuration file, flags and free ports. `natsfleet.testing` waits for them, signals them and
cleans up; this module adds the choice of server, warm starts, network namespaces and other builds.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from enum import Enum
from pathlib import Path
from typing import Any

import trio

from natsfleet.shared.linux.process_table import read_process_name
from natsfleet.testing.errors import ServerError
from natsfleet.testing.folders import create_folder, remove_folder
from natsfleet.testing.launcher import build_environment
from natsfleet.testing.processes import ServerProcess, spawn
from tests.kit.warm_starts import REPOSITORY, warm_starts

START_TIMEOUT_S = 20.0
FREE_PORT = "127.0.0.1:-1"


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
    return build_environment() | {"PYTHONPATH": str(REPOSITORY)}


def format_fleet_overrides(config: str) -> str:
    """Return the options that `STREAM_WORKERS` and `ROUTERS` add to a configuration that does not set them itself."""
    lines = ""
    if (workers := os.environ.get("STREAM_WORKERS")) and "stream_workers" not in config:
        lines += f"\nfleet {{ stream_workers: {workers} }}\n"
    # A node with gateways has one router.
    if (routers := os.environ.get("ROUTERS")) and "routers" not in config and "gateway" not in config:
        lines += f"\nfleet {{ routers: {routers} }}\n"
    return lines


class Server(ServerProcess):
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
        self.folder = create_folder(f"natsfleet-{kind.value}-")
        self.config_path = self.folder / "server.conf"
        log_path = self.folder / "stderr.log"
        log_path.touch()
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
        if use_fork_server:
            process = warm_starts().start(
                subcommand, *flags, environment=environment, cwd=REPOSITORY, output=log_path, network=network
            )
        else:
            command = [*netns_prefix(network), *wrapper, *([executable] if executable else kind.command()), *flags]
            process = spawn(command, environment=environment, log_path=log_path)
        super().__init__(
            process,
            label=f"{kind.value} server",
            log_path=log_path,
            start_timeout_s=START_TIMEOUT_S,
            has_supervisor=kind is ServerKind.NATSFLEET,
        )

    def write_config(self, config: str) -> None:
        """Replace the configuration file, for example before a reload. `$FOLDER` expands to the server's directory."""
        if self.kind is ServerKind.NATSFLEET:
            config += format_fleet_overrides(config)
        self.config_path.write_text(self.fixed_lines + config.replace("$FOLDER", str(self.folder)))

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

    def stop(self) -> None:
        """Terminate the server, verify that none of its processes remain, and remove its directory."""
        try:
            self.shut_down(signal.SIGTERM)
        finally:
            self.discard()

    def crash(self) -> None:
        """Kill the server, wait until all of its processes are gone, and remove its directory."""
        self.kill()
        self.assert_no_processes_left()
        self.discard()

    def discard(self) -> None:
        """Kill any remaining processes and remove the server's directory."""
        self.end()
        remove_folder(self.folder)

    def find_role_pid(self, name: str) -> int | None:
        """Return the pid of the process with this name in `ps`, such as `nf-router`, or None if it is not running."""
        for pid in self.descendants():
            if read_process_name(pid) == name:
                return pid
        return None

    def role_pid(self, name: str) -> int:
        """Return the pid of a process that must be running."""
        if (pid := self.find_role_pid(name)) is None:
            raise ServerError(f"no process named {name}:\n{self.log_text()}")
        return pid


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
