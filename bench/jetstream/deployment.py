"""JetStream servers of one implementation, ready for load."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.comparison.cases import Transport
from bench.comparison.rounds import RoundFailedError, run_generator, wait_quiet
from bench.comparison.topologies import HOST, Node, build_cluster
from bench.kit import process_table
from bench.kit.api_client import ApiClient, ApiError
from bench.kit.servers import LaunchSpec, Server, ServerFailedError, StorageSpec, fetch_page, free_port

# Everything that a slow, overloaded or broken server can cause.
FAILURES = (RoundFailedError, ServerFailedError, ApiError, OSError)
_LOAD_SECONDS_MAX = 900.0
# nats-server drops API requests while it has no meta leader, so an attempt is short.
_READY_ATTEMPT_S = 0.25
_HEALTH_PAUSE_S = 0.05


class Deployment:
    """`nodes` servers at their defaults, or else `replicas`, in a directory of their own. Use as a context manager.

    `config` is added to each server's configuration. With `monitored`, each has an HTTP port. Only `generate` needs
    the `generator`. A `transport` is offered beside plain TCP, and `url` leads to it.
    """

    def __init__(
        self,
        launch: LaunchSpec,
        *,
        generator: Path | None = None,
        replicas: int,
        nodes: int = 0,
        config: str = "",
        monitored: bool = False,
        transport: Transport = "tcp",
        cipher: str = "",
    ) -> None:
        self.replicas = replicas
        self.servers: list[Server] = []
        self.is_natsfleet = launch.label == "ours"
        self.certificate = launch.certificate if transport == "tls" else None
        self._generator = generator
        self._websocket_ports: list[int] = []
        self._http_ports: list[int] = []
        with contextlib.ExitStack() as stack:
            self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=launch.directory)))
            self.store = self.directory / "store"
            launch = dataclasses.replace(launch, directory=self.directory)
            storage = StorageSpec(directory=self.store, sync="default", cipher=cipher)
            for node in build_cluster(free_port, nodes or replicas) if replicas > 1 else (Node(number=0),):
                if monitored:
                    self._http_ports.append(free_port())
                    node = dataclasses.replace(node, flags=(*node.flags, "-m", str(self._http_ports[-1])))
                listener = self._configure_listener(transport)
                self.servers.append(Server(launch, "tcp", node=node, storage=storage, config=listener + config))
                # The data is discarded, and a clean shutdown with many streams takes long.
                stack.callback(self.servers[-1].kill)
            for number in range(len(self.servers)):
                with self.client(number) as client:
                    client.request_until_accepted("INFO", attempt_s=_READY_ATTEMPT_S)
            self._cleanup = stack.pop_all()

    def _configure_listener(self, transport: Transport) -> str:
        if transport == "ws":
            self._websocket_ports.append(free_port())
            return f'websocket {{ host: "{HOST}", port: {self._websocket_ports[-1]}, no_tls: true }}\n'
        if (files := self.certificate) is not None:
            return f'tls {{ cert_file: "{files.certificate}", key_file: "{files.key}" }}\nallow_non_tls: true\n'
        return ""

    def __enter__(self) -> Deployment:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def server(self, number: int) -> Server:
        """Return server `number`, counting round-robin."""
        return self.servers[number % len(self.servers)]

    def url(self, number: int) -> str:
        """Return the URL of a server, with the deployment's transport."""
        if self._websocket_ports:
            return f"ws://{HOST}:{self._websocket_ports[number % len(self.servers)]}"
        scheme = "nats" if self.certificate is None else "tls"
        return f"{scheme}://{self.server(number).address}"

    def client(self, number: int = 0, *, user: str = "") -> ApiClient:
        """Connect to a server."""
        return ApiClient(self.server(number).load_port, user=user)

    def call(self, call: str, body: str = "", *, user: str = "") -> dict[str, Any]:
        """Repeat an idempotent API request until it succeeds."""
        with self.client(user=user) as client:
            return client.request_until_accepted(call, body)

    def create_stream(self, name: str, subject: str, *, user: str = "", **settings: object) -> None:
        """Create a file stream with `replicas` replicas."""
        config = {"name": name, "subjects": [subject], "num_replicas": self.replicas, **settings}
        self.call(f"STREAM.CREATE.{name}", json.dumps(config), user=user)

    def wait_for_all_servers(self) -> None:
        """Wait until a stream can be placed on every server, because the official clients do not retry."""
        self.create_stream("READY", "ready")

    def generate(self, load: Sequence[str], *, server: int = 0) -> Mapping[str, Any]:
        """Run the load generator against a server and return its report."""
        if self._generator is None:
            raise ValueError("this deployment has no load generator")
        pids = ",".join(map(str, self.processes()))
        command = [str(self._generator), *load, "--addr", self.server(server).address, "--server-pids", pids]
        return run_generator(command, _LOAD_SECONDS_MAX)

    def processes(self) -> tuple[int, ...]:
        """Return the PIDs of all servers' processes."""
        return tuple(pid for server in self.servers for pid in server.processes())

    def memory_bytes(self) -> int:
        """Return the proportional set size of all servers."""
        return process_table.proportional_bytes(self.processes())

    def settle(self) -> None:
        """Wait for deferred work and write all dirty pages, so that neither falls into the next measurement."""
        wait_quiet(self.processes())
        os.sync()

    def fetch(self, number: int, path: str, timeout_s: float) -> bytes:
        """Return a monitoring page of a monitored server. Raise OSError unless its status is ok."""
        return fetch_page(self._http_ports[number], path, timeout_s)

    def wait_healthy(self, number: int, seconds_max: float) -> None:
        """Wait until `/healthz` of a monitored server is ok."""
        end = time.monotonic() + seconds_max
        while (left_s := end - time.monotonic()) > 0:
            asked = time.monotonic()
            with contextlib.suppress(OSError):
                self.fetch(number, "/healthz", left_s)
                return
            # A check of many streams is expensive. Leave the server at least half of the time.
            time.sleep(max(_HEALTH_PAUSE_S, min(time.monotonic() - asked, 1.0)))
        raise RoundFailedError(f"not healthy within {seconds_max:.0f} s")
