"""A node: the real control plane of the role that keeps streams, over a simulated stream thread."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from services.jetstream_node.accounts import Account
from services.jetstream_node.answers_loop import ANSWER_TAG
from services.jetstream_node.assembly import ASK_TAG, HELLO_TAG, Assembly
from services.jetstream_node.file_keys import FileKeys
from services.jetstream_node.foundation import Foundation
from services.jetstream_node.nodes.node_file import NodeFile
from services.jetstream_node.refusals import Refusal
from services.shared.config.options.accounts import AccountJetStream
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.events import Delivery
from services.shared.member.accounts import GLOBAL_ACCOUNT, SYSTEM_ACCOUNT, AccountNumbers
from services.shared.runtime.role_plan import Identity
from services.shared.telemetry.log import Logger
from tests.property.meta.groups import Groups
from tests.property.meta.thread import SimulatedThread

ROOM_BYTES = 1 << 40
Send = Callable[[int, int, bytes, bytes, bytes], None]
"""From which node, account, subject, reply, body."""


class Node:
    """One node with its directory; it can be killed and started again."""

    def __init__(
        self, name: str, folder: Path, groups: Groups, dice: random.Random, *, count: int, send: Send,
        tell: Callable[[str], None],
    ) -> None:  # fmt: skip
        self.name = name
        self._folder = folder
        self._groups = groups
        self._dice = dice
        self._count = count
        self._send = send
        self._tell = tell
        folder.mkdir()
        self.number = self._file().number
        self._life = dice.getrandbits(31) | 1
        self._starts = 0
        self._scope = trio.CancelScope()
        self.thread: SimulatedThread | None = None
        self.parts: Assembly

    @property
    def server_id(self) -> str:
        """Another one at each start."""
        return f"{self.name}-{self._starts}"

    def _file(self) -> NodeFile:
        return NodeFile(str(self._folder), name=self.name, has_others=True, keys=FileKeys(), warn=self._tell)

    def _publish(self, messages: Sequence[tuple[int, bytes, bytes, int, bytes]]) -> None:
        """What the engine would send: account, subject, reply, length of the header block, message."""
        for account, subject, reply, header_bytes, message in messages:
            self._send(self.number, account, subject, reply, message[header_bytes:])

    def kill(self) -> None:
        """Its process ends at once."""
        self._scope.cancel()
        if self.thread is not None:
            self.thread.close()
            self.thread = None

    async def run(self) -> None:
        """Starts, and serves until it is killed."""
        self._starts += 1
        self._scope = trio.CancelScope()
        self.thread = SimulatedThread(self._groups, self._dice, me=(self.number, self._life))
        with self._scope:
            await self._serve(self._assemble(self.thread))

    def _assemble(self, thread: SimulatedThread) -> Assembly:
        settings = JetStreamOptions(max_memory_bytes=ROOM_BYTES, max_file_bytes=ROOM_BYTES)
        options = Options(jetstream=settings, cluster=ClusterOptions(name="C1", port=1))
        log = Logger(lambda level, text: self._tell(f"{self.name} [{level}] {text}"), debug=True)
        views = SimpleNamespace(is_subscribed=lambda account, subject: True)
        engine: Any = SimpleNamespace(publish=self._publish, views=views)
        stands_on: Any = thread
        foundation = Foundation(
            log=log, engine=engine, thread=stands_on, numbers=AccountNumbers(), directory=str(self._folder),
            file=self._file(), keys=FileKeys(), memory_bytes=ROOM_BYTES, file_bytes=ROOM_BYTES, held=0,
        )  # fmt: skip
        accounts = {
            foundation.numbers.number(name): Account(
                name, foundation.numbers.number(name), is_system=name == SYSTEM_ACCOUNT,
                limits=AccountJetStream() if name == GLOBAL_ACCOUNT else None,
            )
            for name in (GLOBAL_ACCOUNT, SYSTEM_ACCOUNT)
        }  # fmt: skip
        self.parts = Assembly(
            foundation, options, settings, identity=Identity(server_id=self.server_id, server_name=self.name, xkey=""),
            accounts=accounts, cluster="C1", publish=lambda *message: self._send(self.number, *message),
            tell=lambda account, advisory: None, expected=lambda: self._count, turns=trio.Lock(), alone=False,
        )  # fmt: skip
        self.parts.api.listen(stands_on, accounts)
        return self.parts

    async def _serve(self, parts: Assembly) -> None:
        assert self.thread is not None
        parts.streams.load(anew=not self.thread.knows_meta, has_others=True, warn=self._tell)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.keeping.run, parts)
            for loop in (parts.api, parts.copying, parts.backups, parts.colleagues):
                await nursery.start(loop.run)
            parts.copying.open()
            parts.listen_to_nodes()
            nursery.start_soon(parts.nodes.run)
            while True:
                with suppress(Refusal):
                    await parts.catch_up()
                    break
            await nursery.start(parts.hosting.run, self.thread.groups)
            await trio.sleep_forever()

    def hear(self, tag: int, event: Delivery) -> None:
        """A message has come."""
        parts = self.parts
        for first, receiver in ((ASK_TAG, parts.colleagues), (HELLO_TAG, parts.nodes), (ANSWER_TAG, parts.answers)):
            if tag >= first:
                return receiver.take(event)
        parts.api.take(event)
