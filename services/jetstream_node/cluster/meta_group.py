"""This node's part in the meta group: bootstrap, identity and admission of new nodes (ADR-0022)."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final, Protocol

import trio
from msgspec.structs import replace

from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.meta import entries, meta_identity
from services.jetstream_node.meta.announcement import Announcement
from services.jetstream_node.meta.bootstrap import Bootstrap, BootstrapVote, Join, PeerStatus, decide
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.storage.node_file import NodeFile
from services.shared.engine.operations import LeaveMeta, Rescue, SetMetaId
from services.shared.engine.streams import META, StreamWorker
from services.shared.telemetry.log import Logger

ANNOUNCE_INTERVAL_S: Final = 1.0
MIN_FULL_CLUSTER: Final = 3
BOOTSTRAP_DELAY_S: Final = 2.0
"""Bootstrap waits until no new node has appeared for this long, since a late node may already have a meta group.

The wait is skipped if the routes name at least `MIN_FULL_CLUSTER` nodes and all have been seen.
"""
RESCUE_NS: Final = 300_000_000_000
"""How long a rescue lets the meta group recover with a lowered quorum."""
WARN_AFTER_S: Final = 10.0
"""Log a warning after this long without a meta group."""


class MetaGroupListener(Protocol):
    """What the meta group needs from the rest of the node."""

    def expected_nodes(self) -> int:
        """Return the minimum cluster size."""

    async def on_elected(self) -> None:
        """Take over as the meta leader."""

    async def on_admitted(self) -> None:
        """Run on the meta leader before a membership change takes effect, and thus before a new node is healthy."""

    def on_conflict(self, is_suspended: bool) -> None:
        """Suspend or resume serving streams."""

    def restart(self) -> None:
        """Exit so that the supervisor starts the role again."""


class MetaGroup:
    """Forms or joins the meta group and, on its leader, maintains its members."""

    def __init__(
        self,
        worker: StreamWorker,
        file: NodeFile,
        nodes: Membership,
        leaders: LeaderTracker,
        meta: MetaStore,
        log: Logger,
    ) -> None:
        self._worker = worker
        self._file = file
        self._nodes = nodes
        self._leaders = leaders
        self._meta = meta
        self._log = log
        self._is_member = worker.has_meta_group
        self._proposed_index = 0
        self._may_bootstrap = True
        self._has_diverged = False

    async def run(self, listener: MetaGroupListener, standalone: bool) -> None:
        """Announce, bootstrap and admit peers until cancelled. A `standalone` node forms a group by itself."""
        if standalone and not self._is_member:
            self._worker.create_meta()
        if standalone:
            self._worker.operate(Rescue(META, 1, RESCUE_NS))
        since, warned = trio.current_time(), False
        while True:
            if not standalone:
                self._update_identity()
            self._refresh()
            if not standalone:
                await self._resolve_conflict(listener)
                self._nodes.broadcast()
                self._bootstrap(listener.expected_nodes(), quiet_since=max(since, self._nodes.last_discovery_at))
            if self._leaders.is_leader(META):
                await self._admit(listener, standalone=standalone)
            if (
                self._may_bootstrap
                and not self._is_member
                and not warned
                and trio.current_time() > since + WARN_AFTER_S
            ):
                warned = True
                self._log.warn(
                    f"Waiting for a quorum of {listener.expected_nodes()} JetStream nodes to form the meta group"
                )
            await self._nodes.wait_changed(timeout_s=ANNOUNCE_INTERVAL_S)

    def forbid_bootstrap(self) -> None:
        """Never form or join a meta group, because nats-server runs JetStream in this cluster."""
        self._may_bootstrap = False

    def on_diverged(self) -> None:
        """Rejoin, because the meta group has recovered without entries that this node holds."""
        self._has_diverged = True

    def on_role_change(self, role: str) -> None:
        """Handle a change of the meta leader or of this node's role in the meta group."""
        self._is_member = self._is_member or role != "non_member"
        self._proposed_index = 0
        self._nodes.announce()

    def announce_first_stream(self) -> None:
        """Announce immediately when the first stream is created."""
        if not self._file.has_data:
            self._nodes.announce()

    # Identity and bootstrap.

    def _refresh(self) -> None:
        """Update this node's announcement from its current state."""
        local = replace(
            self._nodes.local,
            voted_for=self._file.vote.voted_for,
            is_member=self._is_member,
            leader=self._leaders.leader_of(META),
            meta_id=self._file.meta_id,
            has_data=self._file.has_data,
        )
        self._nodes.update_local(local)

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
                else meta_identity.choose_meta_id(self._nodes.online_nodes())
            )

    def _adopt(self, meta_id: int) -> None:
        if meta_id != self._file.meta_id:
            self._file.meta_id = meta_id
            self._file.save(replace(self._file.vote, group_exists=True))
            self._worker.operate(SetMetaId(meta_id))

    async def _resolve_conflict(self, listener: MetaGroupListener) -> None:
        if self._has_diverged:
            await self._rejoin(listener, "the meta group has recovered without entries that this node holds")
        elif meta_identity.must_yield(self._nodes.local, self._nodes.online_nodes()):
            await self._rejoin(listener, "this node's meta group has never held a stream and yields to another one")
        elif self._nodes.check_conflict():
            listener.on_conflict(bool(self._nodes.conflict))

    async def _rejoin(self, listener: MetaGroupListener, reason: str) -> None:
        """Drop the meta replica and exit. The restarted process joins as a new node and keeps its stream files."""
        report = self._log.error if self._file.has_data else self._log.warn
        report(f"Restarting JetStream to rejoin the meta group: {reason}")
        self._meta.abandon(reason)
        self._worker.operate(LeaveMeta())
        self._worker.stop()
        if not self._file.has_data:
            self._file.meta_id = meta_identity.UNKNOWN
            self._file.save(self._file.vote)
        listener.restart()
        await trio.sleep_forever()

    def _bootstrap(self, configured: int, *, quiet_since: float) -> None:
        if self._is_member:
            if not self._file.vote.group_exists:
                # Ensure that this node never bootstraps a second group, even if it loses its WAL.
                self._file.save(replace(self._file.vote, group_exists=True))
            return
        if not self._may_bootstrap:
            return
        peers = {
            node_id: PeerStatus(announcement.voted_for, announcement.is_member)
            for node_id, announcement in self._nodes.peers().items()
            if meta_identity.are_compatible(announcement.meta_id, self._file.meta_id)
        }
        decision = decide(
            self._file.vote, peers, local_id=self._leaders.local_id, expected=max(configured, len(peers) + 1)
        )
        is_complete = MIN_FULL_CLUSTER <= configured <= len(peers) + 1
        if (
            isinstance(decision, Bootstrap)
            and not is_complete
            and trio.current_time() < quiet_since + BOOTSTRAP_DELAY_S
        ):
            return
        match decision:
            case BootstrapVote() as vote:
                self._file.save(vote)
                self._nodes.announce()
            case Join(nodes=nodes):
                self._worker.join_meta(nodes)
            case Bootstrap():
                self._log.info("Bootstrapping the JetStream meta group")
                self._worker.create_meta()
                self._is_member = True

    # Admission of nodes by the meta leader.

    async def _admit(self, listener: MetaGroupListener, *, standalone: bool) -> None:
        machine = self._meta.machine
        try:
            for announcement in self._nodes.online_nodes():
                if machine.removed.get(announcement.node_id) != announcement.incarnation and self._needs_update(
                    announcement
                ):
                    await self._meta.commit(entries.PutNode(_build_record(announcement)))
            for node_id in machine.nodes.keys() - {self._leaders.local_id} if standalone else ():
                await self._meta.commit(entries.RemoveNode(node_id))
            if not self._proposed_index:
                await listener.on_elected()
            if machine.membership_index > self._proposed_index:
                await listener.on_admitted()
        except ApiError:
            return  # no longer the leader
        if machine.membership_index > self._proposed_index:
            self._proposed_index = machine.membership_index
            self._worker.change_members(META, machine.membership_index, sorted(machine.nodes))

    def _needs_update(self, announcement: Announcement) -> bool:
        machine = self._meta.machine
        known = machine.nodes.get(announcement.node_id)
        if not meta_identity.are_compatible(announcement.meta_id, self._file.meta_id):
            return False
        may_be_foreign = announcement.is_member and announcement.meta_id <= meta_identity.LEGACY
        if known is None and may_be_foreign and announcement.node_id not in (self._leaders.local_id, *machine.removed):
            self._nodes.warn_once(announcement, "belongs to a different meta group with its own streams; not adding it")
            return False
        return known != _build_record(announcement)


def _build_record(announcement: Announcement) -> entries.NodeRecord:
    return entries.NodeRecord(**{name: getattr(announcement, name) for name in entries.NodeRecord.__struct_fields__})
