"""A cluster whose nodes and leaders a test can make fail."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

from natsfleet.testing.configuration import format_cluster_block, node_names
from natsfleet.testing.connections import cut_connections
from natsfleet.testing.errors import ServerError
from natsfleet.testing.node import TIMEOUT_S, Node, find_health_problem, start_nodes, wait_healthy
from natsfleet.testing.ports import HOST, hold_port
from natsfleet.testing.running import Running
from natsfleet.testing.system import Replica
from natsfleet.testing.waiting import REQUEST_POLL_S, wait_until

SIZE_MIN: Final = 2
SIZE_MAX: Final = 32


class Cluster:
    """The nodes `n1`, `n2` and so on. `run_cluster` creates it."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes: Final = tuple(nodes)

    def __repr__(self) -> str:
        return f"<Cluster at {', '.join(self.urls)}>"

    def __getitem__(self, name: str) -> Node:
        """Return the node with this name."""
        for node in self.nodes:
            if node.name == name:
                return node
        raise KeyError(f"no node is named {name!r}; the nodes are {', '.join(node.name for node in self.nodes)}")

    @property
    def urls(self) -> list[str]:
        """The URLs of all nodes, also of those that are down."""
        return [node.url for node in self.nodes]

    def wait_healthy(self, *, within_s: float = TIMEOUT_S) -> None:
        """Wait until each node that is neither down nor paused passes its health check, which covers its replicas."""
        wait_healthy(self._list_active_nodes(), within_s=within_s)

    def cut_connections(self, name: str | None = None) -> int:
        """Close the connections of the clients with this name, or of all clients, and return their number."""
        return cut_connections([node._system() for node in self._list_active_nodes()], name=name)

    def leader(self, stream: str, *, account: str | None = None, within_s: float = TIMEOUT_S) -> Node:
        """Return the leader of a stream and its consumers, as soon as the replicas that are up agree on one of themselves.

        `account` is needed only if several accounts have a stream of this name.
        """
        views: dict[str, str] = {}

        def is_elected() -> bool:
            nonlocal views
            views = self._ask_for_leader(stream, account)
            leaders = set(views.values())
            return len(leaders) == 1 and leaders <= views.keys()

        if not wait_until(is_elected, within_s=within_s, poll_s=REQUEST_POLL_S):
            seen = ", ".join(f"{name} follows {leader or 'nobody'}" for name, leader in views.items())
            cause = seen or "no node that is up has recovered it"
            raise ServerError(f"the stream {stream!r} has no leader after {within_s:g} s: {cause}")
        [name] = set(views.values())
        return self[name]

    def kill_leader(self, stream: str, *, account: str | None = None, within_s: float = TIMEOUT_S) -> Node:
        """Kill the node that leads a stream, and return it. This does not wait for the next leader."""
        node = self.leader(stream, account=account, within_s=within_s)
        node.kill()
        return node

    def _list_active_nodes(self) -> list[Node]:
        active = [node for node in self.nodes if node.is_running and not node.is_paused]
        if not active:
            raise ServerError("every node of the cluster is down or paused")
        return active

    def _ask_for_leader(self, stream: str, account: str | None) -> dict[str, str]:
        """Return the leader that each active node with a replica knows. Raise ServerError if waiting cannot help."""
        replicas = self._find_replicas(stream, account)
        # A node that is still recovering may not list all its streams yet.
        if not replicas and not any(find_health_problem(node) for node in self._list_active_nodes()):
            replicas = self._find_replicas(stream, account)
            if not replicas:
                where = "" if account is None else f" in the account {account!r}"
                raise ServerError(f"no node that is up has a stream named {stream!r}{where}")
        accounts = sorted({replica.account for _, replica in replicas})
        if len(accounts) > 1:
            raise ServerError(f"the accounts {accounts} each have a stream named {stream!r}; choose one with `account`")
        return {node.name: replica.leader for node, replica in replicas}

    def _find_replicas(self, stream: str, account: str | None) -> list[tuple[Node, Replica]]:
        found = []
        for node in self._list_active_nodes():
            for replica in node._system().list_replicas():
                if replica.stream == stream and account in (None, replica.account):
                    found.append((node, replica))
        return found


def run_cluster(size: int = 3, *, config: str = "", jetstream: bool = True) -> Running[Cluster]:
    """Run a cluster for the duration of a `with` or `async with` block. Each node gets `config`."""
    if not SIZE_MIN <= size <= SIZE_MAX:
        raise ValueError(f"a cluster has {SIZE_MIN} to {SIZE_MAX} nodes, not {size}; run_server starts a single one")

    def start(stack: ExitStack) -> Cluster:
        routes = {name: f"{HOST}:{stack.enter_context(hold_port())}" for name in node_names(size)}
        nodes = []
        for name, address in routes.items():
            block = format_cluster_block(name="test", listen=address, routes=routes.values())
            nodes.append(Node(stack, name, config=config, jetstream=jetstream, cluster_block=block))
        start_nodes(stack, nodes)
        _wait_for_routes(nodes)
        return Cluster(nodes)

    return Running(start)


def _wait_for_routes(nodes: Sequence[Node]) -> None:
    """A health check passes with a quorum, or without any route if there is no JetStream, so it does not show this."""

    def is_full_mesh() -> bool:
        return all(node._system().count_peers() == len(nodes) - 1 for node in nodes)

    if not wait_until(is_full_mesh, within_s=TIMEOUT_S, poll_s=REQUEST_POLL_S):
        raise ServerError(f"the nodes did not all connect to each other in {TIMEOUT_S:g} s")
