"""Says hello to the other nodes, hears theirs, becomes one group with them, and takes in who comes later (ADR-0022)."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio
from msgspec.structs import replace

from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.list_loop import StreamList
from services.jetstream_node.meta.machine import NodeRow
from services.jetstream_node.nodes import meta_identity
from services.jetstream_node.nodes.founding import Found, Join, Promise, Word, decide
from services.jetstream_node.nodes.hello import Hello, read_hello
from services.jetstream_node.nodes.node_file import NodeFile
from services.jetstream_node.nodes.roster import NODES_MAX, Roster
from services.jetstream_node.refusals import Refusal
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.operations import Rescue, SetMetaId
from services.shared.engine.streams import META, StreamThread
from services.shared.telemetry.log import Logger
from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL

SAY_S: Final = 1.0
FEW: Final = 3
SETTLE_S: Final = 2.0
"""Unless everybody is there whom routes name, and these are not as few as a seed, others may be about to come, perhaps with
a group. Founding waits until nobody new has come for so long."""
COMING_NS: Final = 3_000_000_000
"""Who has come back has routes to everybody by then."""
RESCUE_NS: Final = 300_000_000_000
LONG_S: Final = 10.0
"""Without a group for so long the log says what is waited for."""


class Nodes:
    """All nodes that keep streams together. `say` tells the others; `expected` is how many there should be at least.

    `alone`: there is no cluster, so that this node is the group.
    """

    def __init__(
        self, thread: StreamThread, file: NodeFile, roster: Roster, *, leaders: Leaders, streams: StreamList,
        say: Callable[[bytes], None], expected: Callable[[], int], alone: bool, log: Logger,
    ) -> None:  # fmt: skip
        self._thread = thread
        self._file = file
        self.roster = roster
        self._leaders = leaders
        self._streams = streams
        self._say = say
        self._expected = expected
        self._alone = alone
        self._log = log
        self._belongs = thread.knows_meta
        self._ordered = 0
        self._newest_at = -math.inf
        self._news = trio.Event()
        self._warned: set[str] = set()
        self._came_ns: dict[int, int] = {}
        self.on_new: Callable[[int], None] = lambda number: None
        """Called with the number of a node at its first heartbeat."""
        self.begin: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """What is to be done when this node begins to lead all others."""
        self.on_admitted: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """Runs on the meta leader before a change of nodes takes effect, so before a new node can report health."""
        self.conflict = ""
        """Why JetStream is suspended: another meta group holds data."""
        self.on_conflict: Callable[[bool], None] = lambda is_suspended: None
        self.rejoin: Callable[[str], Awaitable[None]] = lambda reason: trio.lowlevel.checkpoint()
        """Has this node drop its meta replica and join again."""
        self.may_bootstrap = True
        self.has_diverged = False
        """The meta group has recovered without entries that this node holds."""

    async def run(self) -> None:
        """Serves for ever."""
        if self._alone and not self._belongs:
            self._thread.create_meta()
        if self._alone:
            self.rescue(1)
        since = self._newest_at = trio.current_time()
        warned = False
        while True:
            if not self._alone:
                self._identify()
            self._refresh()
            if not self._alone:
                await self._keep_to_one_group()
                self._say(self.roster.own.text())
                self._found()
            if self._leaders.is_me(META):
                await self._admit()
            if self.may_bootstrap and not self._belongs and not warned and trio.current_time() > since + LONG_S:
                warned = True
                self._log.warn(f"Waiting for a majority of {self._expected()} JetStream nodes to form the meta group")
            with trio.move_on_after(SAY_S):
                await self._news.wait()
            self._news = trio.Event()

    def take(self, event: Delivery) -> None:
        """A node said hello: a `deliver` event."""
        hello = read_hello(event.payload)
        if hello is None:
            return
        if hello.protocol != CLUSTER_PROTOCOL:
            self._warn(
                hello, f"speaks cluster protocol {hello.protocol}, this node {CLUSTER_PROTOCOL}; ignoring its traffic"
            )
            return
        if hello.domain != self.roster.own.domain:
            self._warn(
                hello, f"is in domain {hello.domain!r}, this node in {self.roster.own.domain!r}; ignoring its traffic"
            )
            return
        if hello.number == self._leaders.me and hello.start != self.roster.own.start:
            self._warn(hello, "has the same number as this node: was its directory copied?")
        before = self.roster.others().get(hello.number)
        was_there = self.is_there(hello.number)
        if self.roster.hear(hello, time.monotonic_ns()):
            self._news.set()
            self._newest_at = trio.current_time() if before is None else self._newest_at
            if before is None:
                self.on_new(hello.number)
        if self.is_there(hello.number):
            if not was_there:
                self._came_ns[hello.number] = time.monotonic_ns()
            self._leaders.greet(hello.number, anew=before is not None and before.start != hello.start)

    def lost(self, number: int) -> None:
        """A node is unreachable: its jetstream_node or the route to it has ended."""
        self.roster.lost(number)
        self._leaders.miss(number)

    def announce(self, server_id: str = "") -> None:
        """Sends a heartbeat at once, because routes or this node's server id have changed."""
        self.roster.own = replace(self.roster.own, server_id=server_id or self.roster.own.server_id)
        self._news.set()

    def take_leader(self, role: str) -> None:
        """The group of all nodes has another leader, or this node another role in it."""
        self._belongs = self._belongs or role != "outsider"
        self._ordered = 0
        self._news.set()

    def rescue(self, quorum: int) -> None:
        """Lets the meta group recover from so many nodes, for five minutes."""
        self._thread.operate(Rescue(META, quorum, RESCUE_NS))

    def note_data(self) -> None:
        """Tells the others at once when the first stream has been created."""
        if not self._file.has_data:
            self._news.set()

    def leave(self) -> None:
        """This node stops: the others need not wait until they miss it."""
        if not self._alone:
            self._say(replace(self.roster.own, leaves=True).text())

    def is_there(self, number: int) -> bool:
        """Whether a node answers at the moment."""
        return self.roster.is_there(number, time.monotonic_ns())

    def is_settled(self, number: int) -> bool:
        """Whether a node has been there for a while. Until then not all others may reach it."""
        return self.is_there(number) and time.monotonic_ns() >= self._came_ns.get(number, 0) + COMING_NS

    def present(self) -> list[Hello]:
        """The nodes that are there, this one first."""
        return self.roster.present(time.monotonic_ns())

    def name_of(self, number: int) -> str:
        """What a node is called."""
        row = self._streams.machine.nodes.get(number)
        hello = self.roster.own if number == self.roster.own.number else self.roster.others().get(number)
        named = row or hello
        return named.name if named is not None else f"Server name unknown at this time (peerID: {number})"

    # Founding.

    def _refresh(self) -> None:
        """What this node says is true now."""
        self.roster.own = replace(
            self.roster.own, follows=self._file.promise.follows, knows=self._belongs, leader=self._leaders.of(META),
            meta_id=self._file.meta_id, has_data=self._file.has_data,
        )  # fmt: skip

    def _identify(self) -> None:
        """Records which meta group this node belongs to, and whether that has held a stream."""
        file = self._file
        if not file.has_data and (self._streams.machine.has_held_streams or self._thread.groups):
            file.has_data = True
            with suppress(OSError):  # on a full disk; the streams show it again at the next start
                file.keep(file.promise)
        if file.meta_id == meta_identity.UNKNOWN:
            is_founder = self._belongs and not file.promise.heard
            self._adopt(
                meta_identity.new_meta_id(os.urandom) if is_founder else meta_identity.preferred(self.present())
            )

    def _adopt(self, meta_id: int) -> None:
        if meta_id != self._file.meta_id:
            self._file.meta_id = meta_id
            self._file.keep(replace(self._file.promise, heard=True))
            self._thread.operate(SetMetaId(meta_id))

    async def _keep_to_one_group(self) -> None:
        present = self.present()
        if self.has_diverged:
            await self.rejoin("the meta group has recovered without entries that this node holds")
        elif meta_identity.must_yield(self.roster.own, present):
            await self.rejoin("this node's meta group has never held a stream and yields to another one")
        elif (conflict := meta_identity.conflict(present)) != self.conflict:
            self.conflict = conflict
            self.on_conflict(bool(conflict))
            if conflict:
                self._log.error(conflict)
            else:
                self._log.info("JetStream resumes: one meta group is left")

    def _found(self) -> None:
        if self._belongs:
            if not self._file.promise.heard:
                # Whatever the log may lose one day, this node never makes another group.
                self._file.keep(replace(self._file.promise, heard=True))
            return
        if not self.may_bootstrap:
            return
        heard = {
            number: Word(hello.follows, hello.knows)
            for number, hello in self.roster.others().items()
            if meta_identity.are_compatible(hello.meta_id, self._file.meta_id)
        }
        named = self._expected()
        decision = decide(self._file.promise, heard, me=self._leaders.me, expected=max(named, len(heard) + 1))
        is_complete = FEW <= named <= len(heard) + 1
        if isinstance(decision, Found) and not is_complete and trio.current_time() < self._newest_at + SETTLE_S:
            return
        match decision:
            case Promise() as promise:
                self._file.keep(promise)
                self._news.set()
            case Join(nodes=nodes):
                self._thread.join_meta(nodes)
            case Found():
                self._log.info("Bootstrapping the JetStream meta group")
                self._thread.create_meta()
                self._belongs = True

    # Who leads takes in who comes.

    async def _admit(self) -> None:
        machine = self._streams.machine
        try:
            for hello in self.present():
                if machine.removed.get(hello.number) != hello.start and self._is_news(hello):
                    await self._streams.commit({"node": _row(hello)})
            for number in machine.nodes.keys() - {self._leaders.me} if self._alone else ():
                await self._streams.commit({"remove_node": {"number": number}})
            if not self._ordered:
                await self.begin()
            if machine.members_order > self._ordered:
                await self.on_admitted()
        except Refusal:
            return  # another node leads now
        if machine.members_order > self._ordered:
            self._ordered = machine.members_order
            self._thread.change_members(META, machine.members_order, sorted(machine.nodes))

    def _is_news(self, hello: Hello) -> bool:
        machine = self._streams.machine
        known = machine.nodes.get(hello.number)
        if not meta_identity.are_compatible(hello.meta_id, self._file.meta_id):
            return False
        may_be_foreign = hello.knows and hello.meta_id <= meta_identity.LEGACY
        if known is None and may_be_foreign and hello.number not in (self._leaders.me, *machine.removed):
            self._warn(hello, "belongs to another group of nodes, and keeps its own streams")
            return False
        return known != NodeRow(**_row(hello) | {"tags": hello.tags})

    def _warn(self, hello: Hello, what: str) -> None:
        """Says something about a node, once."""
        if hello.server_id not in self._warned and len(self._warned) < NODES_MAX:
            self._warned.add(hello.server_id)
            self._log.warn(f"JetStream: {hello.name} {what}")


def _row(hello: Hello) -> dict[str, Any]:
    return {
        "number": hello.number, "life": hello.life, "start": hello.start, "name": hello.name, "tags": list(hello.tags),
        "memory_bytes": hello.memory_bytes, "file_bytes": hello.file_bytes,
    }  # fmt: skip
