"""A simulated node: the real JetStream control plane on top of a simulated stream worker."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from services.jetstream_node.lifecycle import JetStreamNode, RoleExit
from services.jetstream_node.resources import MemoryBudget, NodeResources
from services.jetstream_node.storage.encryption import FileKeys
from services.jetstream_node.storage.node_file import NodeFile
from services.jetstream_node.streams.registry import Account
from services.jetstream_node.wiring import Core, build_api, build_core
from services.shared.accounts.registry import GLOBAL_ACCOUNT, SYSTEM_ACCOUNT, AccountNumbers
from services.shared.config.options.accounts import AccountJetStream
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.events import Delivery
from services.shared.engine.messages import Message
from services.shared.process.role_plan import Identity
from services.shared.telemetry.log import Logger
from tests.property.meta.raft_model import RaftModel
from tests.property.meta.stream_worker import SimulatedWorker

CAPACITY_BYTES = 1 << 40
Send = Callable[[int, int, bytes, bytes, bytes], None]
"""Arguments: sending node, account, subject, reply, body."""


class Node:
    """A node with a persistent directory that can be killed and restarted."""

    def __init__(
        self,
        name: str,
        directory: Path,
        groups: RaftModel,
        rng: random.Random,
        *,
        count: int,
        send: Send,
        on_log: Callable[[str], None],
    ) -> None:
        self.name = name
        self._directory = directory
        self._groups = groups
        self._rng = rng
        self._count = count
        self._send = send
        self._on_log = on_log
        directory.mkdir()
        self.number = self._file().node_id
        self._storage_epoch = rng.getrandbits(31) | 1
        self._starts = 0
        self._scope = trio.CancelScope()
        self.worker: SimulatedWorker | None = None
        self.core: Core
        self._node: JetStreamNode

    @property
    def server_id(self) -> str:
        """The server ID, which changes on every restart."""
        return f"{self.name}-{self._starts}"

    def _file(self) -> NodeFile:
        return NodeFile(str(self._directory), name=self.name, clustered=True, keys=FileKeys(), warn=self._on_log)

    def _publish(self, messages: Sequence[Message]) -> None:
        """Stand in for the engine's publish."""
        for each in messages:
            self._send(self.number, each.account, each.subject, each.reply, each.payload)

    def kill(self) -> None:
        """Simulate a process crash."""
        self._scope.cancel()
        if self.worker is not None:
            self.worker.close()
            self.worker = None

    async def run(self) -> None:
        """Start the node and serve until it is killed."""
        self._starts += 1
        self._scope = trio.CancelScope()
        self.worker = SimulatedWorker(self._groups, self._rng, peer_id=(self.number, self._storage_epoch))
        with self._scope:
            self._node = self._build(self.worker)
            self._node.load()
            async with trio.open_nursery() as nursery:
                await self._node.start(nursery)
                self.core.source_links.enable()
                await self._node.catch_up()
                await self._node.open_streams(nursery)

    def _build(self, worker: Any) -> JetStreamNode:
        settings = JetStreamOptions(max_memory_bytes=CAPACITY_BYTES, max_file_bytes=CAPACITY_BYTES)
        options = Options(jetstream=settings, cluster=ClusterOptions(name="C1", port=1))
        log = Logger(lambda level, text, about: self._on_log(f"{self.name} [{level}] {text}"), debug=True)
        engine: Any = SimpleNamespace(publish=self._publish, hold_commands=lambda hold: None, take_refusals=list)
        resources = NodeResources(
            memory_budget=MemoryBudget(streams=1 << 30, backlog=1 << 20, cache=0, indexes=0),
            log=log,
            engine=engine,
            worker=worker,
            numbers=AccountNumbers(),
            directory=str(self._directory),
            node_file=self._file(),
            keys=FileKeys(),
            random_bytes=bytes,
            memory_bytes=CAPACITY_BYTES,
            file_bytes=CAPACITY_BYTES,
            lock_fd=0,
        )
        accounts = {
            resources.numbers.number(name): Account(
                name,
                resources.numbers.number(name),
                is_system=name == SYSTEM_ACCOUNT,
                limits=AccountJetStream() if name == GLOBAL_ACCOUNT else None,
            )
            for name in (GLOBAL_ACCOUNT, SYSTEM_ACCOUNT)
        }
        identity = Identity(server_id=self.server_id, server_name=self.name, xkey="")
        self.core = build_core(resources, options, identity, accounts)
        api = build_api(self.core)
        api.server.listen(worker, accounts)
        return JetStreamNode(self.core, api, RoleExit(self._scope, None, log), expected_nodes=lambda: self._count)

    def deliver(self, event: Delivery) -> None:
        """Pass a message from the simulated network to the node."""
        self._node.on_message(event)
