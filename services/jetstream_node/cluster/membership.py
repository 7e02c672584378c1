"""Peer discovery, meta group bootstrap and admission of new nodes (ADR-0022)."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio
from msgspec.structs import replace

from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.roster import NODES_MAX, Roster
from services.jetstream_node.meta import meta_identity
from services.jetstream_node.meta.announcement import Announcement, decode_announcement
from services.jetstream_node.meta.bootstrap import Bootstrap, BootstrapVote, Join, PeerStatus, decide
from services.jetstream_node.meta.state_machine import NodeRecord
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.storage.node_file import NodeFile
from services.shared.engine.events import Delivery
from services.shared.engine.operations import Rescue, SetMetaId
from services.shared.engine.streams import META, StreamWorker
from services.shared.telemetry.log import Logger
from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL

ANNOUNCE_INTERVAL_S: Final = 1.0
MIN_FULL_CLUSTER: Final = 3
BOOTSTRAP_DELAY_S: Final = 2.0
"""Bootstrap waits until no new node has appeared for this long, since a late node may already have a meta group.

The wait is skipped if the routes name at least `MIN_FULL_CLUSTER` nodes and all have been seen.
"""
REJOIN_GRACE_NS: Final = 3_000_000_000
"""Time that a returning node needs to establish routes to all peers."""
RESCUE_NS: Final = 300_000_000_000
WARN_AFTER_S: Final = 10.0
"""Log a warning after this long without a meta group."""


class Membership:
    """Maintains the membership of the meta group.

    `broadcast` publishes an announcement, and `expected` returns the minimum cluster size. A `standalone` node forms a
    group by itself.
    """

    def __init__(
        self,
        worker: StreamWorker,
        file: NodeFile,
        roster: Roster,
        *,
        leaders: LeaderTracker,
        meta: MetaStore,
        broadcast: Callable[[bytes], None],
        expected: Callable[[], int],
        standalone: bool,
        log: Logger,
    ) -> None:
        self._worker = worker
        self._file = file
        self.roster = roster
        self._leaders = leaders
        self._meta = meta
        self._broadcast = broadcast
        self._expected = expected
        self._standalone = standalone
        self._log = log
        self._is_member = worker.has_meta_group
        self._proposed_index = 0
        self._last_discovery_at = -math.inf
        self._changed = trio.Event()
        self._warned: set[str] = set()
        self._online_since_ns: dict[int, int] = {}
        self.on_discovered: Callable[[int], None] = lambda node_id: None
        """Called with a node's ID on its first announcement."""
        self.on_elected: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """Called when this node becomes the meta leader."""
        self.on_admitted: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        """Called on the meta leader before a membership change takes effect, and thus before a new node can report
        healthy.
        """
        self.conflict = ""
        """The error message while JetStream is suspended because another meta group holds data."""
        self.on_conflict: Callable[[bool], None] = lambda is_suspended: None
        self.rejoin: Callable[[str], Awaitable[None]] = lambda reason: trio.lowlevel.checkpoint()
        """Called to drop this node's meta replica and rejoin."""
        self.may_bootstrap = True
        self.has_diverged = False
        """The meta group has recovered without entries that this node holds."""

    async def run(self) -> None:
        """Announce this node, bootstrap the meta group and admit peers until cancelled."""
        if self._standalone and not self._is_member:
            self._worker.create_meta()
        if self._standalone:
            self.rescue(1)
        since = self._last_discovery_at = trio.current_time()
        warned = False
        while True:
            if not self._standalone:
                self._update_identity()
            self._refresh()
            if not self._standalone:
                await self._resolve_meta_conflict()
                self._broadcast(self.roster.local.encode())
                self._bootstrap()
            if self._leaders.is_leader(META):
                await self._admit()
            if self.may_bootstrap and not self._is_member and not warned and trio.current_time() > since + WARN_AFTER_S:
                warned = True
                self._log.warn(f"Waiting for a quorum of {self._expected()} JetStream nodes to form the meta group")
            with trio.move_on_after(ANNOUNCE_INTERVAL_S):
                await self._changed.wait()
            self._changed = trio.Event()

    def on_message(self, event: Delivery) -> None:
        """Handle the peer announcement in a `deliver` event."""
        announcement = decode_announcement(event.payload)
        if announcement is None:
            return
        if announcement.protocol != CLUSTER_PROTOCOL:
            self._warn_once(
                announcement,
                f"uses cluster protocol {announcement.protocol}, but this node uses "
                f"{CLUSTER_PROTOCOL}; ignoring its traffic",
            )
            return
        if announcement.domain != self.roster.local.domain:
            self._warn_once(
                announcement,
                f"is in domain {announcement.domain!r}, but this node is in "
                f"{self.roster.local.domain!r}; ignoring its traffic",
            )
            return
        if announcement.number == self._leaders.local_id and announcement.start != self.roster.local.start:
            self._warn_once(
                announcement, "has the same node ID as this node; check whether its store directory was copied"
            )
        before = self.roster.peers().get(announcement.number)
        was_online = self.is_online(announcement.number)
        if self.roster.update(announcement, time.monotonic_ns()):
            self._changed.set()
            self._last_discovery_at = trio.current_time() if before is None else self._last_discovery_at
            if before is None:
                self.on_discovered(announcement.number)
        if self.is_online(announcement.number):
            if not was_online:
                self._online_since_ns[announcement.number] = time.monotonic_ns()
            self._leaders.mark_online(
                announcement.number, restarted=before is not None and before.start != announcement.start
            )

    def mark_offline(self, node_id: int) -> None:
        """Mark a node as unreachable because its JetStream process exited or its route closed."""
        self.roster.mark_offline(node_id)
        self._leaders.mark_offline(node_id)

    def announce(self, server_id: str = "") -> None:
        """Send an announcement immediately, because the routes or this node's server ID changed."""
        self.roster.local = replace(self.roster.local, server_id=server_id or self.roster.local.server_id)
        self._changed.set()

    def on_meta_role_change(self, role: str) -> None:
        """Handle a change of the meta leader or of this node's role in the meta group."""
        self._is_member = self._is_member or role != "outsider"
        self._proposed_index = 0
        self._changed.set()

    def rescue(self, quorum: int) -> None:
        """Allow the meta group to recover with only `quorum` nodes during the next five minutes."""
        self._worker.operate(Rescue(META, quorum, RESCUE_NS))

    def announce_first_stream(self) -> None:
        """Announce immediately when the first stream is created."""
        if not self._file.has_data:
            self._changed.set()

    def announce_shutdown(self) -> None:
        """Announce the shutdown, so that peers need not wait for a timeout."""
        if not self._standalone:
            self._broadcast(replace(self.roster.local, leaves=True).encode())

    def is_online(self, node_id: int) -> bool:
        """Return whether a node is currently reachable."""
        return self.roster.is_online(node_id, time.monotonic_ns())

    def is_stable(self, node_id: int) -> bool:
        """Return whether a node has been online long enough to have routes to all peers."""
        return (
            self.is_online(node_id) and time.monotonic_ns() >= self._online_since_ns.get(node_id, 0) + REJOIN_GRACE_NS
        )

    def online_nodes(self) -> list[Announcement]:
        """Return the announcements of all online nodes, starting with this one."""
        return self.roster.online_nodes(time.monotonic_ns())

    def name_of(self, node_id: int) -> str:
        """Return a node's server name."""
        node = self._meta.machine.nodes.get(node_id)
        announcement = self.roster.local if node_id == self.roster.local.number else self.roster.peers().get(node_id)
        named = node or announcement
        return named.name if named is not None else f"Server name unknown at this time (peerID: {node_id})"

    # Bootstrap.

    def _refresh(self) -> None:
        """Update this node's announcement from its current state."""
        self.roster.local = replace(
            self.roster.local,
            follows=self._file.vote.voted_for,
            knows=self._is_member,
            leader=self._leaders.leader_of(META),
            meta_id=self._file.meta_id,
            has_data=self._file.has_data,
        )

    def _update_identity(self) -> None:
        """Persist this node's meta group ID, and whether that group has held a stream."""
        file = self._file
        if not file.has_data and (self._meta.machine.has_held_streams or self._worker.groups):
            file.has_data = True
            with suppress(OSError):  # disk full; the flag is derived again at the next start
                file.save(file.vote)
        if file.meta_id == meta_identity.UNKNOWN:
            has_bootstrapped = self._is_member and not file.vote.group_exists
            self._adopt(
                meta_identity.new_meta_id(os.urandom)
                if has_bootstrapped
                else meta_identity.choose_meta_id(self.online_nodes())
            )

    def _adopt(self, meta_id: int) -> None:
        if meta_id != self._file.meta_id:
            self._file.meta_id = meta_id
            self._file.save(replace(self._file.vote, group_exists=True))
            self._worker.operate(SetMetaId(meta_id))

    async def _resolve_meta_conflict(self) -> None:
        online = self.online_nodes()
        if self.has_diverged:
            await self.rejoin("the meta group has recovered without entries that this node holds")
        elif meta_identity.must_yield(self.roster.local, online):
            await self.rejoin("this node's meta group has never held a stream and yields to another one")
        elif (conflict := meta_identity.describe_conflict(online)) != self.conflict:
            self.conflict = conflict
            self.on_conflict(bool(conflict))
            if conflict:
                self._log.error(conflict)
            else:
                self._log.info("JetStream resumed: only one meta group remains")

    def _bootstrap(self) -> None:
        if self._is_member:
            if not self._file.vote.group_exists:
                # Ensure that this node never bootstraps a second group, even if it loses its WAL.
                self._file.save(replace(self._file.vote, group_exists=True))
            return
        if not self.may_bootstrap:
            return
        peers = {
            node_id: PeerStatus(announcement.follows, announcement.knows)
            for node_id, announcement in self.roster.peers().items()
            if meta_identity.are_compatible(announcement.meta_id, self._file.meta_id)
        }
        configured = self._expected()
        decision = decide(
            self._file.vote, peers, local_id=self._leaders.local_id, expected=max(configured, len(peers) + 1)
        )
        is_complete = MIN_FULL_CLUSTER <= configured <= len(peers) + 1
        if (
            isinstance(decision, Bootstrap)
            and not is_complete
            and trio.current_time() < self._last_discovery_at + BOOTSTRAP_DELAY_S
        ):
            return
        match decision:
            case BootstrapVote() as vote:
                self._file.save(vote)
                self._changed.set()
            case Join(nodes=nodes):
                self._worker.join_meta(nodes)
            case Bootstrap():
                self._log.info("Bootstrapping the JetStream meta group")
                self._worker.create_meta()
                self._is_member = True

    # Admission of nodes by the meta leader.

    async def _admit(self) -> None:
        machine = self._meta.machine
        try:
            for announcement in self.online_nodes():
                if machine.removed.get(announcement.number) != announcement.start and self._needs_update(announcement):
                    await self._meta.commit({"node": _build_node_entry(announcement)})
            for node_id in machine.nodes.keys() - {self._leaders.local_id} if self._standalone else ():
                await self._meta.commit({"remove_node": {"number": node_id}})
            if not self._proposed_index:
                await self.on_elected()
            if machine.membership_index > self._proposed_index:
                await self.on_admitted()
        except ApiError:
            return  # no longer the leader
        if machine.membership_index > self._proposed_index:
            self._proposed_index = machine.membership_index
            self._worker.change_members(META, machine.membership_index, sorted(machine.nodes))

    def _needs_update(self, announcement: Announcement) -> bool:
        machine = self._meta.machine
        known = machine.nodes.get(announcement.number)
        if not meta_identity.are_compatible(announcement.meta_id, self._file.meta_id):
            return False
        may_be_foreign = announcement.knows and announcement.meta_id <= meta_identity.LEGACY
        if known is None and may_be_foreign and announcement.number not in (self._leaders.local_id, *machine.removed):
            self._warn_once(announcement, "belongs to a different meta group with its own streams; not adding it")
            return False
        return known != NodeRecord(**_build_node_entry(announcement) | {"tags": announcement.tags})

    def _warn_once(self, announcement: Announcement, message: str) -> None:
        """Log at most one warning per peer."""
        if announcement.server_id not in self._warned and len(self._warned) < NODES_MAX:
            self._warned.add(announcement.server_id)
            self._log.warn(f"JetStream: {announcement.name} {message}")


def _build_node_entry(announcement: Announcement) -> dict[str, Any]:
    return {
        "number": announcement.number,
        "life": announcement.life,
        "start": announcement.start,
        "name": announcement.name,
        "tags": list(announcement.tags),
        "memory_bytes": announcement.memory_bytes,
        "file_bytes": announcement.file_bytes,
    }
