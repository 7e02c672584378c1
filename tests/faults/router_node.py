"""A supervised node with the real router, for router fault tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.cluster.supervised import SupervisedNode, supervised

ROUTER = {
    "name": "router",
    "module": "natsfleet.router.app",
    "comm": "nf-router",
    "listeners": ["nats"],
    "essential": True,
}


class RouterNode:
    """Adapts a supervised node to the interface that the raw client expects."""

    host = "127.0.0.1"

    def __init__(self, node: SupervisedNode) -> None:
        self.node = node

    @property
    def client_port(self) -> int:
        """The client port, which is stable across router restarts."""
        record = self.node.record("supervisor")
        assert record is not None, self.node.log
        return record.ports["nats"]


@contextmanager
def router_node(folder: Path, **options: Any) -> Iterator[RouterNode]:
    """Start a node, wait until it is ready and stop it on exit."""
    with supervised(folder, roles=[ROUTER], **options) as node:
        node.wait_ready()
        yield RouterNode(node)
