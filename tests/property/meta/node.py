"""A simulated node: the real JetStream control plane on top of a simulated stream worker."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from services.jetstream_node.components import ANNOUNCEMENT_TAG, RPC_TAG, Components
from services.jetstream_node.resources import NodeResources
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.encryption import FileKeys
from services.jetstream_node.storage.node_file import NodeFile
from services.jetstream_node.streams.registry import Account
from services.jetstream_node.transport.requester import RESPONSE_TAG
from services.shared.accounts.registry import GLOBAL_ACCOUNT, SYSTEM_ACCOUNT, AccountNumbers
from services.shared.config.options.accounts import AccountJetStream
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.events import Delivery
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
        self.thread: SimulatedWorker | None = None
        self.parts: Components

    @property
    def server_id(self) -> str:
        """The server ID, which changes on every restart."""
        return f"{self.name}-{self._starts}"

    def _file(self) -> NodeFile:
        return NodeFile(str(self._directory), name=self.name, clustered=True, keys=FileKeys(), warn=self._on_log)

    def _publish(self, messages: Sequence[tuple[int, bytes, bytes, int, bytes]]) -> None:
        """Stand in for the engine's publish. Each message is (account, subject, reply, header length, data)."""
        for account, subject, reply, header_bytes, message in messages:
            self._send(self.number, account, subject, reply, message[header_bytes:])

    def kill(self) -> None:
        """Simulate a process crash."""
        self._scope.cancel()
        if self.thread is not None:
            self.thread.close()
            self.thread = None

    async def run(self) -> None:
        """Start the node and serve until it is killed."""
        self._starts += 1
        self._scope = trio.CancelScope()
        self.thread = SimulatedWorker(self._groups, self._rng, peer_id=(self.number, self._storage_epoch))
        with self._scope:
            await self._serve(self._assemble(self.thread))

    def _assemble(self, thread: SimulatedWorker) -> Components:
        settings = JetStreamOptions(max_memory_bytes=CAPACITY_BYTES, max_file_bytes=CAPACITY_BYTES)
        options = Options(jetstream=settings, cluster=ClusterOptions(name="C1", port=1))
        log = Logger(lambda level, text: self._on_log(f"{self.name} [{level}] {text}"), debug=True)
        views = SimpleNamespace(is_subscribed=lambda account, subject: True)
        engine: Any = SimpleNamespace(publish=self._publish, views=views)
        worker: Any = thread
        core = NodeResources(
            log=log,
            engine=engine,
            worker=worker,
            numbers=AccountNumbers(),
            directory=str(self._directory),
            node_file=self._file(),
            keys=FileKeys(),
            memory_bytes=CAPACITY_BYTES,
            file_bytes=CAPACITY_BYTES,
            lock_fd=0,
        )
        accounts = {
            core.numbers.number(name): Account(
                name,
                core.numbers.number(name),
                is_system=name == SYSTEM_ACCOUNT,
                limits=AccountJetStream() if name == GLOBAL_ACCOUNT else None,
            )
            for name in (GLOBAL_ACCOUNT, SYSTEM_ACCOUNT)
        }
        self.parts = Components(
            core,
            options,
            settings,
            identity=Identity(server_id=self.server_id, server_name=self.name, xkey=""),
            accounts=accounts,
            cluster="C1",
            publish=lambda *message: self._send(self.number, *message),
            advise=lambda account, advisory: None,
            expected_nodes=lambda: self._count,
            meta_lock=trio.Lock(),
            standalone=False,
        )
        self.parts.api.listen(worker, accounts)
        return self.parts

    async def _serve(self, parts: Components) -> None:
        assert self.thread is not None
        parts.meta.load(discard=not self.thread.has_meta_group, clustered=True, warn=self._on_log)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.store.run, parts)
            for loop in (parts.api, parts.source_links, parts.backups, parts.rpc):
                await nursery.start(loop.run)
            parts.source_links.enable()
            parts.subscribe_to_peers()
            nursery.start_soon(parts.nodes.run)
            while True:
                with suppress(ApiError):
                    await parts.catch_up()
                    break
            await nursery.start(parts.reconciler.run, self.thread.groups)
            await trio.sleep_forever()

    def deliver(self, tag: int, event: Delivery) -> None:
        """Dispatch a message by its subscription tag."""
        parts = self.parts
        for first, receiver in ((RPC_TAG, parts.rpc), (ANNOUNCEMENT_TAG, parts.nodes), (RESPONSE_TAG, parts.requester)):
            if tag >= first:
                return receiver.on_message(event)
        parts.api.on_message(event)
