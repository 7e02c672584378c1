"""A server that a test can kill, pause, drain and restart, alone or as a node of a cluster."""

from __future__ import annotations

import signal
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from natsfleet.shared.linux.process_table import is_stopped
from natsfleet.testing.checks import check_configuration
from natsfleet.testing.configuration import relocate_includes
from natsfleet.testing.connections import cut_connections
from natsfleet.testing.errors import ServerError
from natsfleet.testing.folders import create_folder, remove_folder
from natsfleet.testing.launcher import build_command, build_environment
from natsfleet.testing.logs import Log, show_on_failure
from natsfleet.testing.ports import HOST, hold_port
from natsfleet.testing.processes import ServerProcess, spawn
from natsfleet.testing.running import Running
from natsfleet.testing.sessions import signal_sessions
from natsfleet.testing.system import SystemClient
from natsfleet.testing.waiting import REQUEST_POLL_S, wait_until

TIMEOUT_S: Final = 60.0
"""The time for a node to start, stop or recover, which is ample also on a busy machine."""
_DEFAULTS: Final = 'lame_duck_grace_period: "100ms", lame_duck_duration: "30s"; '
"""They share a line with the test's configuration, so that an error has the line number that the test expects."""


class Node:
    """One server. Its port, its store and its log stay the same across restarts.

    `run_server` and `run_cluster` create nodes. The methods block until their effect is complete.
    """

    def __init__(self, stack: ExitStack, name: str, *, config: str, jetstream: bool, cluster_block: str = "") -> None:
        """Prepare a node that is not running yet. `stack` gets its clean-up."""
        self.name: Final = name
        self._cluster_block = cluster_block
        self._port = stack.enter_context(hold_port())
        self._folder = create_folder("natsfleet-test-")
        stack.callback(remove_folder, self._folder)
        self._config_path = self._folder / "server.conf"
        self._log_path = self._folder / "server.log"
        self._log_path.touch()
        self._log = Log(name, self._log_path, self._flush_log)
        self._environment = build_environment() | {"TMPDIR": str(self._folder)}
        self._flags = ["-a", HOST, "-p", str(self._port), "--ports_file_dir", str(self._folder)]
        if jetstream:
            self._flags += ["--jetstream", "--store_dir", str(self.store_dir)]
        self._process: ServerProcess | None = None
        self._is_paused = False
        self._is_closed = False
        stack.callback(self._close)
        self._write_config(config)

    def __repr__(self) -> str:
        return f"<Node {self.name} at {self.url}>"

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"nats://{HOST}:{self._port}"

    @property
    def store_dir(self) -> Path:
        """The directory of JetStream's files."""
        return self._folder / "store"

    @property
    def pid(self) -> int:
        """The ID of the running node's main process."""
        return self._get_process().pid

    @property
    def is_running(self) -> bool:
        """Whether the node's main process exists. That of a paused node does."""
        return self._process is not None and self._process.is_running()

    @property
    def is_paused(self) -> bool:
        """Whether the node is frozen by `pause`."""
        return self._is_paused

    def port(self, listener: str = "nats") -> int:
        """Return the port for clients, or that of a running node's listener such as `monitoring` or `websocket`."""
        if listener == "nats":
            return self._port
        return self._get_process().port(listener)

    def logs(self) -> str:
        """Return all that the node has logged, also before a restart."""
        self._check_not_removed()
        return self._log.read()

    def kill(self) -> None:
        """End all processes of the node with SIGKILL, as in a crash. Do nothing if it is down."""
        process = self._process
        if process is None:
            return
        self._process = None
        self._is_paused = False
        if not process.end():
            raise process.build_error("has processes that SIGKILL did not end")

    def stop(self) -> None:
        """Shut the node down with SIGTERM."""
        self._shut_down(signal.SIGTERM)

    def drain(self) -> None:
        """Shut the node down in lame duck mode: it hands over its streams, warns its clients and closes them in turn."""
        self._shut_down(signal.SIGUSR2)

    def restart(self) -> None:
        """Start the node again, and wait until it accepts clients. Stop it first, or kill it if it is paused."""
        if self.is_running and not self._is_paused:
            self.stop()
        self.kill()
        self._launch()
        self._wait_listening()
        if not self._cluster_block:
            wait_healthy([self], within_s=TIMEOUT_S)

    def pause(self) -> None:
        """Freeze the node with SIGSTOP. Its connections stay open, and nothing answers on them."""
        process = self._get_process()

        def freeze() -> bool:
            signal_sessions([process.pid], signal.SIGSTOP)
            return all(is_stopped(pid) for pid in process.descendants())

        self._is_paused = True
        if not wait_until(freeze, within_s=TIMEOUT_S):
            raise process.build_error("did not pause")

    def resume(self) -> None:
        """Let a paused node continue."""
        signal_sessions([self.pid], signal.SIGCONT)
        self._is_paused = False

    def reload(self, config: str) -> None:
        """Replace the test's configuration, and wait until it is in effect. If that fails, the node keeps the old one."""
        system = self._system()
        previous = self._config_path.read_bytes()
        self._write_config(config)
        try:
            system.reload()
        except ServerError:
            self._config_path.write_bytes(previous)
            raise

    def cut_connections(self, name: str | None = None) -> int:
        """Close the connections of the clients with this name, or of all clients, and return their number."""
        return cut_connections([self._system()], name=name)

    # The other modules of this package also use `_system`, which is no part of the public API.
    def _system(self) -> SystemClient:
        if self._is_paused:
            raise ServerError(f"{self.name} is paused; call resume() first")
        return SystemClient(self.name, pid=self.pid, url=self.url)

    def _get_process(self) -> ServerProcess:
        if self._process is None:
            raise ServerError(f"{self.name} is not running")
        if not self._process.is_running():
            raise self._process.build_error("has exited")
        return self._process

    def _write_config(self, config: str) -> None:
        """Replace the configuration file, unless `config` is refused. The node's own options come last, so they win."""
        candidate = self._folder / "candidate.conf"
        config = relocate_includes(config, folder=self._folder)
        candidate.write_text(f"{_DEFAULTS}{config}\nserver_name: {self.name}\n{self._cluster_block}", encoding="utf-8")
        check_configuration(["-c", str(candidate), *self._flags], self._environment)
        candidate.replace(self._config_path)

    def _check_not_removed(self) -> None:
        if self._is_closed:
            raise ServerError(f"{self.name} has been removed, because its `with` block or its fixture has ended")

    def _launch(self) -> None:
        self._check_not_removed()
        command = [*build_command("natsfleet.cli.main"), "server", "-c", str(self._config_path), *self._flags]
        process = spawn(command, environment=self._environment, log_path=self._log_path)
        self._process = ServerProcess(process, label=self.name, log_path=self._log_path, start_timeout_s=TIMEOUT_S)

    def _wait_listening(self) -> None:
        self._get_process().wait_ready()

    def _shut_down(self, signum: int) -> None:
        process = self._get_process()
        self.resume()
        try:
            process.shut_down(signum, within_s=TIMEOUT_S)
        finally:
            self.kill()

    def _flush_log(self) -> None:
        if self._process is not None:
            self._process.wait_for_log_writer()

    def _close(self) -> None:
        self._is_closed = True
        self.kill()


def start_nodes(stack: ExitStack, nodes: Sequence[Node]) -> None:
    """Start new nodes side by side, and wait until they are healthy. Failures show their logs until `stack` closes."""
    for node in nodes:
        node._launch()
    for node in nodes:
        node._wait_listening()
    for node in reversed(nodes):
        stack.enter_context(show_on_failure(node._log))
    wait_healthy(nodes, within_s=TIMEOUT_S)


def find_health_problem(node: Node) -> str:
    """Return why a running node is not healthy, or nothing if it is."""
    system = node._system()
    try:
        return system.find_health_problem()
    except ServerError as error:
        return str(error)


def wait_healthy(nodes: Sequence[Node], *, within_s: float) -> None:
    """Wait until each of these nodes is healthy, or raise ServerError with the problem of one."""
    problem = ""

    def are_healthy() -> bool:
        nonlocal problem
        for node in nodes:
            if cause := find_health_problem(node):
                problem = f"{node.name} is not healthy after {within_s:g} s: {cause}"
                return False
        return True

    if not wait_until(are_healthy, within_s=within_s, poll_s=REQUEST_POLL_S):
        raise ServerError(problem)


def run_server(*, config: str = "", jetstream: bool = True) -> Running[Node]:
    """Run one server for the duration of a `with` or `async with` block. `config` has the syntax of its file."""

    def start(stack: ExitStack) -> Node:
        node = Node(stack, "n1", config=config, jetstream=jetstream)
        start_nodes(stack, [node])
        return node

    return Running(start)
