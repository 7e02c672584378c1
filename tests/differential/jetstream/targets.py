"""The servers on one side of a comparison, reused between sequences."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

import trio

from tests.differential import tiering
from tests.kit.deployments import Deployment
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.kit.servers import Server, ServerKind

TMPFS = Path("/dev/shm")
"""Stores go here if it exists, because fsync would dominate the run time."""
STORE_LIMITS = "max_memory_store: 256MB, max_file_store: 1GB"


class Target:
    """A standalone server or a cluster. If it `is_tiered`, its streams ask for a tier, which only natsfleet has."""

    def __init__(
        self, kind: ServerKind, nodes: int, *, jetstream: str = "", more: str = "", is_tiered: bool = False
    ) -> None:
        self.kind = kind
        self.nodes = nodes
        self.is_tiered = is_tiered
        self.has_tier = is_tiered and kind is ServerKind.NATSFLEET
        self._earlier_tier_reads = 0
        self._directory = Path(tempfile.mkdtemp(prefix="natsfleet-diff-", dir=TMPFS if TMPFS.is_dir() else None))
        self._fleet = Deployment(kind, self._directory)
        if self.has_tier:
            more = tiering.add_tier_to_node(more, self._directory)
        settings = ClusterSettings(more=more, jetstream=f"{STORE_LIMITS}\n{jetstream}", monitoring=self.has_tier)
        self._cluster = JetStreamCluster(self._fleet, nodes, settings=settings)
        self._servers = self._fleet.servers

    def server(self) -> Server:
        """Return the server that clients connect to, starting the nodes if necessary."""
        if not self._servers:
            self._directory.mkdir(exist_ok=True)
            if self.has_tier:
                tiering.create_directory(self._directory)
            self._cluster.start()
            if self.nodes > 1:
                trio.run(self._cluster.wait_ready)
                trio.run(self._cluster.wait_for_all_peers)
        return self._fleet["n1"]

    def stop(self) -> None:
        """Stop the nodes gracefully and keep their stores."""
        self._earlier_tier_reads = self.count_tier_reads()
        while self._servers:
            self._servers.popitem()[1].stop()

    def count_tier_reads(self) -> int:
        """Return how many chunks the nodes have read from their tier, also before their restarts."""
        if not self.has_tier:
            return 0
        return self._earlier_tier_reads + trio.run(tiering.count_reads, self._servers.values())

    def log_tail(self) -> str:
        """Return the end of each node's log."""
        return "".join(f"--- {name}\n{server.log_text()[-1500:]}" for name, server in self._servers.items())

    def close(self) -> None:
        """Kill the nodes and remove their stores."""
        while self._servers:
            self._servers.popitem()[1].discard()
        shutil.rmtree(self._directory, ignore_errors=True)
