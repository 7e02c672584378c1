"""The servers on one side of a comparison, reused between sequences."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import trio

from tests.kit.deployments import Deployment
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.kit.servers import Server, ServerKind

TMPFS = Path("/dev/shm")
"""Stores go here if it exists, because fsync would dominate the run time."""
STORE_LIMITS = "max_memory_store: 256MB, max_file_store: 1GB"


class Target:
    """A standalone server or a cluster."""

    def __init__(self, kind: ServerKind, nodes: int, *, jetstream: str = "", more: str = "") -> None:
        self.kind = kind
        self.nodes = nodes
        self._directory = Path(tempfile.mkdtemp(prefix="natsfleet-diff-", dir=TMPFS if TMPFS.is_dir() else None))
        self._fleet = Deployment(kind, self._directory)
        settings = ClusterSettings(more=more, jetstream=f"{STORE_LIMITS}\n{jetstream}")
        self._cluster = JetStreamCluster(self._fleet, nodes, settings=settings)
        self._servers = self._fleet.servers

    def server(self) -> Server:
        """Return the server that clients connect to, starting the nodes if necessary."""
        if not self._servers:
            self._directory.mkdir(exist_ok=True)
            self._cluster.start()
            if self.nodes > 1:
                trio.run(self._cluster.wait_ready)
                trio.run(self._cluster.wait_for_all_peers)
        return self._fleet["n1"]

    def stop(self) -> None:
        """Stop the nodes gracefully and keep their stores."""
        while self._servers:
            self._servers.popitem()[1].stop()

    def log_tail(self) -> str:
        """Return the end of each node's log."""
        return "".join(f"--- {name}\n{server.log_text()[-1500:]}" for name, server in self._servers.items())

    def close(self) -> None:
        """Kill the nodes and remove their stores."""
        while self._servers:
            self._servers.popitem()[1].discard()
        shutil.rmtree(self._directory, ignore_errors=True)
