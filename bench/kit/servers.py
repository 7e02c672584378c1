"""Starts benchmark servers using the flags common to nats-server and natsfleet.

A server is ready once it sends INFO.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.comparison.cases import Sync, Transport
from bench.comparison.topologies import HOST, Node, Topology, build_nodes
from bench.kit import process_table
from bench.kit.certificate import CertificateFiles
from bench.kit.delay_relay import DelayRelay
from bench.kit.prerequisites import REPOSITORY
from tests.kit.ports import free_ports

START_SECONDS_MAX = 20.0
STOP_SECONDS_MAX = 10.0
# Interval between connection attempts during startup.
_ATTEMPT_SECONDS = 0.0005
_LOG_TAIL_BYTES = 2_000


class ServerFailedError(Exception):
    """A server failed to start or exited unexpectedly. The message includes the tail of its log."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchSpec:
    """How to start one of the two servers."""

    label: str
    command: tuple[str, ...]
    directory: Path
    certificate: CertificateFiles | None = None
    is_relaxed: bool = False
    """natsfleet runs with nats-server's default guarantees, unless the case has both servers fsync."""
    round_trip_ms: float = 0.0
    """The delay on the routes of a cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageSpec:
    """JetStream storage settings: directory, fsync mode and cipher."""

    directory: Path
    sync: Sync
    cipher: str = ""

    def config(self, name: str, transport: Transport = "tcp", *, is_relaxed: bool = False) -> str:
        """Return the `jetstream` config block for one server."""
        # nats-server refuses MQTT subscriptions beyond its default of 1,000 consumers per stream.
        limits = ", limits { default_max_consumers: -1 }" if transport == "mqtt" else ""
        interval = ", sync_interval: always" if self.sync == "always" else ""
        reads = ""
        if is_relaxed and not interval:
            interval, reads = ', sync_interval: "2m"', "fleet { local_reads: true }\n"
        key = f", key: benchmark, cipher: {self.cipher}" if self.cipher else ""
        return f'jetstream {{ store_dir: "{self.directory / name}"{interval}{key}{limits} }}\n{reads}'


class Server:
    """One running server; use as a context manager, so that it never outlives the benchmark."""

    def __init__(
        self,
        launch: LaunchSpec,
        transport: Transport,
        *,
        node: Node | None = None,
        storage: StorageSpec | None = None,
        config: str = "",
    ) -> None:
        port = free_port()
        self.load_port = free_port() if transport in ("ws", "mqtt") else port
        self._launch = launch
        self._name = f"{launch.label}-{node.number}" if node else launch.label
        self._log = launch.directory / f"{self._name}.log"
        self.config_file = launch.directory / f"{self._name}.conf"
        self._relay: DelayRelay | None = None
        extra_flags = (
            *self._flags(transport),
            *self._config_flags(transport, config + (node.config if node else ""), storage),
            *self._delay_routes(node.flags if node else ()),
        )
        self._port = port
        self._is_mqtt = transport == "mqtt"
        self._arguments = [*launch.command, "-a", HOST, "-p", str(port), *extra_flags]
        self.start()

    def _delay_routes(self, flags: Sequence[str]) -> Sequence[str]:
        """Give the node's route port to a relay if the routes have a delay, and return the flags for that."""
        if not self._launch.round_trip_ms or "--cluster" not in flags:
            return flags
        at, target = flags.index("--cluster") + 1, free_port()
        prefix, _, port = flags[at].rpartition(":")
        self._relay = DelayRelay(
            self._launch.directory, port=int(port), target=target, round_trip_ms=self._launch.round_trip_ms
        )
        return (*flags[:at], f"{prefix}:{target}", *flags[at + 1 :], "--cluster_advertise", f"{HOST}:{port}")

    def start(self, seconds_max: float = START_SECONDS_MAX) -> None:
        """Start the process, or start it again with the same ports and store after it has ended."""
        begin = time.monotonic()
        self._start_seconds_max = seconds_max
        with self._log.open("wb") as log:
            # Use a new session, so that leftover processes can be killed as a group.
            self._process = subprocess.Popen(
                self._arguments,
                cwd=REPOSITORY,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            self.startup_seconds = self._wait_info(self._port, begin)
            if self.load_port != self._port:
                self._wait_listening(self.load_port, begin)
        except BaseException:
            self.stop()
            raise

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def address(self) -> str:
        """The address that the generator connects to."""
        return f"{HOST}:{self.load_port}"

    @property
    def addresses(self) -> tuple[str, ...]:
        """The server's address as a tuple, to match `ServerGroup`. That of its NATS port follows that of an MQTT port."""
        return (self.address, f"{HOST}:{self._port}") if self._is_mqtt else (self.address,)

    def alive(self) -> bool:
        """Return whether the main process is running."""
        return self._process.poll() is None

    def processes(self) -> tuple[int, ...]:
        """Return the PIDs in the server's process tree."""
        return process_table.process_tree(self._process.pid)

    def stop(self, seconds_max: float = STOP_SECONDS_MAX) -> None:
        """Send SIGTERM, wait, then kill any remaining processes."""
        if self.alive():
            self._process.send_signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(seconds_max)
        # The process group belongs to this server and exists only while one of its processes does.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        if self._relay:
            self._relay.stop()

    def kill(self) -> None:
        """Send SIGKILL to all processes, and wait until they have released their ports and files."""
        with contextlib.ExitStack() as stack:
            handles = []
            for pid in self.processes() if self.alive() else ():
                with contextlib.suppress(ProcessLookupError):
                    handles.append(os.pidfd_open(pid))
                    stack.callback(os.close, handles[-1])
                    signal.pidfd_send_signal(handles[-1], signal.SIGKILL)
            for handle in handles:
                ended = select.poll()  # Unlike `select`, it accepts descriptors above 1,023.
                ended.register(handle, select.POLLIN)
                ended.poll(STOP_SECONDS_MAX * 1000)
        self.stop()

    def read_log(self) -> list[str]:
        """Return the lines that the server has logged since it was last started."""
        return self._log.read_text(errors="replace").splitlines()

    def failure(self, text: str) -> ServerFailedError:
        """Build an error that includes the tail of the log."""
        tail = self._log.read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace").strip()
        return ServerFailedError(f"{text}; its log ends with:\n{tail}" if tail else f"{text}; its log is empty")

    def _flags(self, transport: Transport) -> Sequence[str]:
        if transport == "tls":
            files = self._launch.certificate
            if files is None:
                raise ValueError("a TLS case needs a certificate")
            return ("--tls", "--tlscert", str(files.certificate), "--tlskey", str(files.key))
        return ()

    def _config_flags(self, transport: Transport, text: str, storage: StorageSpec | None) -> Sequence[str]:
        if storage:
            text += storage.config(self._name, transport, is_relaxed=self._launch.is_relaxed)
        if transport == "ws":
            text += f'websocket {{ host: "{HOST}", port: {self.load_port}, no_tls: true }}\n'
        if transport == "mqtt":
            text += f'mqtt {{ host: "{HOST}", port: {self.load_port} }}\n'
        if not text:
            return ()
        self.config_file.write_text(text)
        return ("-c", str(self.config_file))

    def _wait_info(self, port: int, begin: float) -> float:
        while True:
            with contextlib.suppress(OSError), socket.create_connection((HOST, port), timeout=1) as peer:
                if peer.recv(1):
                    return time.monotonic() - begin
            self._check_startup(begin, "sent no INFO")
            time.sleep(_ATTEMPT_SECONDS)

    def _wait_listening(self, port: int, begin: float) -> None:
        while True:
            with contextlib.suppress(OSError), socket.create_connection((HOST, port), timeout=1):
                return
            self._check_startup(begin, f"did not listen on port {port}")
            time.sleep(_ATTEMPT_SECONDS)

    def _check_startup(self, begin: float, problem: str) -> None:
        if not self.alive():
            raise self.failure(f"{self._launch.label} exited with status {self._process.returncode} during startup")
        if time.monotonic() - begin > self._start_seconds_max:
            raise self.failure(f"{self._launch.label} {problem} within {self._start_seconds_max:.0f} s")


class ServerGroup:
    """Servers joined in a topology. The generator waits for them to connect to each other."""

    def __init__(
        self, launch: LaunchSpec, transport: Transport, *, topology: Topology, storage: StorageSpec | None = None
    ) -> None:
        self._servers: list[Server] = []
        try:
            for node in build_nodes(topology, free_port):
                self._servers.append(Server(launch, transport, node=node, storage=storage))
        except BaseException:
            self.stop()
            raise

    @property
    def addresses(self) -> tuple[str, ...]:
        """Server addresses. Publishers use the first and subscribers the last."""
        return tuple(server.address for server in self._servers)

    def alive(self) -> bool:
        """Return whether all servers are running."""
        return all(server.alive() for server in self._servers)

    def processes(self) -> tuple[int, ...]:
        """Return the PIDs of all servers' processes."""
        return tuple(pid for server in self._servers for pid in server.processes())

    def stop(self) -> None:
        """Stop all servers."""
        for server in self._servers:
            server.stop()

    def failure(self, text: str) -> ServerFailedError:
        """Build an error that includes the tail of every server's log."""
        return ServerFailedError("; ".join(str(server.failure(text)) for server in self._servers))


def fetch_page(port: int, path: str, timeout_s: float) -> bytes:
    """Return a monitoring page. Raise OSError unless its status is ok."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{HOST}:{port}{path}", timeout=timeout_s) as response:
        return bytes(response.read())


def free_port() -> int:
    """Return a TCP port that neither an outgoing connection nor another call can take before its server starts."""
    return free_ports(1)[0]
