"""Has streams refuse new subjects and consumers while one of their nodes is low on memory.

A follower must store what its leader accepts, so each node announces its state, and the leaders refuse.
"""

from __future__ import annotations

from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine.operations import SetLowMemory
from natsfleet.shared.process.memory_watch import OBJECTS_SHARE, MemoryWatch
from natsfleet.shared.telemetry.log import Logger


class LowMemory:
    """Keeps the node's announcement, its settings and the stream worker up to date."""

    def __init__(
        self, nodes: Membership, machine: MetaStateMachine, store: WorkerClient, settings: NodeSettings, log: Logger
    ) -> None:
        self._nodes = nodes
        self._machine = machine
        self._store = store
        self._settings = settings
        self._log = log

    async def run(self, supervisor_pid: int) -> None:
        """Run until cancelled."""
        watch = MemoryWatch(supervisor_pid, share=OBJECTS_SHARE)
        while True:
            if await watch.measure():
                self._announce(watch)
            self._update_groups()

    def _announce(self, watch: MemoryWatch) -> None:
        self._settings.is_low_on_memory = watch.is_low
        self._nodes.update_local(is_low_on_memory=watch.is_low)
        if not self._settings.standalone:
            self._nodes.broadcast()
        if watch.is_low:
            self._log.warn(f"{watch.describe()}, and refuses new streams, consumers and subjects of file streams")
        else:
            self._log.info(f"{watch.describe()}, and accepts new streams, consumers and subjects again")

    def _update_groups(self) -> None:
        low_nodes = {node.node_id for node in self._nodes.online_nodes() if node.is_low_on_memory}
        assignments = self._machine.by_group.items() if low_nodes else ()
        groups = {group for group, assignment in assignments if not low_nodes.isdisjoint(assignment.hosts)}
        if groups != self._settings.low_memory_groups:
            self._settings.low_memory_groups = groups
            self._store.operate_nowait(SetLowMemory(list(groups)))
