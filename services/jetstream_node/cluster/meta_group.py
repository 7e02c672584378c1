"""This node's part in the meta group: bootstrap, identity and admission of new nodes.

See `docs/design/raft.md#the-meta-group`.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.supercluster import MIN_FULL_CLUSTER, Supercluster
from natsfleet.jetstream_node.meta import bootstrap, entries, home
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.bootstrap import Bootstrap, BootstrapVote, Join, PeerStatus, decide
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.node_file import NodeFile
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import META, ChangeMembers, CreateMeta, JoinMeta, LeaveMeta, Rescue, SetMetaId
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.telemetry.release import STORE_FORMAT_MIN

ANNOUNCE_INTERVAL_S: Final = 1.0
BOOTSTRAP_DELAY_S: Final = 2.0
"""Bootstrap waits until no new node has appeared for this long, since a late node may already have a meta group.

The wait is skipped if the routes name at least `MIN_FULL_CLUSTER` nodes and all have been seen.
"""
RESCUE_NS: Final = 300_000_000_000
"""How long a rescue lets the meta group recover with a lowered quorum."""
WARN_AFTER_S: Final = 10.0
"""Log a warning after this long without a meta group."""


class MetaGroupListener(Struct, frozen=True, kw_only=True):
    """What the meta group needs from the rest of the node."""

    expected_nodes: Callable[[], int]
    """Returns the minimum cluster size."""
    on_elected: Callable[[], Awaitable[None]]
    """Takes over as the meta leader."""
    on_admitted: Callable[[], Awaitable[None]]
    """Runs on the meta leader before a membership change takes effect, and thus before a new node is healthy."""
    on_conflict: Callable[[bool], None]
    """Suspends or resumes serving streams."""
    restart: Callable[[], None]
    """Exits so that the supervisor starts the role again."""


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
        self._write_error = ""
        self._logged_term = 0
        self.supercluster: Final = Supercluster(nodes, meta.machine, log)

    async def run(self, listener: MetaGroupListener, standalone: bool) -> None:
        """Announce, bootstrap and admit peers until cancelled. A `standalone` node forms a group by itself."""
        if (standalone or self._file.is_alone) and not self._is_member:
            self._worker.operate(CreateMeta())
            self._is_member = True
        if standalone:
            self._worker.operate(Rescue(META, 1, RESCUE_NS))
        since, warned = trio.current_time(), ""
        while True:
            if not standalone:
                self._update_identity()
            self._refresh()
            if len(self._meta.machine.nodes) > 1:
                self._set_alone(False)
            if not standalone:
                await self._resolve_conflict(listener)
                self._nodes.broadcast()
                await self._choose_home(listener)
                self._bootstrap(listener.expected_nodes(), quiet_since=max(since, self._nodes.last_discovery_at))
            if self._leaders.is_leader(META):
                await self._admit(listener, standalone=standalone)
            is_waiting = self._nodes.waiting_for or (self._may_bootstrap and not self._is_member)
            if is_waiting and trio.current_time() > since + WARN_AFTER_S:
                reason = (
                    self._nodes.waiting_for
                    or f"a quorum of {listener.expected_nodes()} JetStream nodes to form the meta group"
                )
                if reason != warned:
                    warned = reason
                    self._log.warn(f"Waiting for {reason}")
            await self._nodes.wait_changed(deadline=find_next_tick(ANNOUNCE_INTERVAL_S))

    def forbid_bootstrap(self) -> None:
        """Never form or join a meta group, because nats-server runs JetStream in this cluster."""
        self._may_bootstrap = False

    @property
    def is_separate_from_hub(self) -> bool:
        """Whether the hub has declined to share JetStream, at its last contact with this node in this domain."""
        return self._file.separate_domain == self._nodes.local.domain

    def remember_hub(self, *, is_separate: bool) -> None:
        """Persist the hub's answer, for a start during which it cannot be reached."""
        if is_separate != self.is_separate_from_hub:
            self._file.separate_domain = self._nodes.local.domain if is_separate else None
            self._save(self._file.vote)  # if that fails, the next start has the earlier answer

    def on_diverged(self) -> None:
        """Rejoin, because the meta group has recovered without entries that this node holds."""
        self._has_diverged = True

    def on_role_change(self, role: str) -> None:
        """Handle a change of the meta leader or of this node's role in the meta group."""
        self._is_member = self._is_member or role != "non_member"
        self._proposed_index = 0
        self._nodes.announce()
        self._log_new_leader()

    def _log_new_leader(self) -> None:
        leader, term = self._leaders.leader_of(META), self._leaders.term(META)
        if not leader or term == self._logged_term or not self._nodes.local.cluster:
            return
        self._logged_term = term
        if leader == self._leaders.local_id:
            self._log.info("Self is new JetStream cluster metadata leader")
        else:
            name, cluster = self._nodes.name_of(leader), self._nodes.cluster_of(leader)
            self._log.info(f"JetStream cluster new metadata leader: {name}/{cluster}")

    def announce_first_stream(self) -> None:
        """Announce immediately when the first stream is created."""
        if not self._file.has_data:
            self._nodes.announce()

    # Identity and bootstrap.

    def _refresh(self) -> None:
        """Update this node's announcement from its current state."""
        store_format = max(self._meta.machine.store_format, STORE_FORMAT_MIN)
        self._nodes.update_local(
            voted_for=self._file.vote.voted_for,
            is_member=self._is_member,
            leader=self._leaders.leader_of(META),
            meta_id=self._file.meta_id,
            has_data=self._file.has_data,
            store_format=store_format if self._meta.machine.has_held_streams else 0,
            members={
                node_id: self._nodes.cluster_of(node_id)
                for node_id in self._meta.machine.nodes
                if self._nodes.local.has_gateway
            },
            removed=dict(self._meta.machine.removed) if self._leaders.is_leader(META) else {},
            lacks_gateways=self._nodes.local.has_gateway
            and not all(node.has_gateway for node in self._nodes.online_nodes()),
        )

    def _save(self, vote: BootstrapVote) -> bool:
        """Write `node.json` and return whether that worked. A new error is logged."""
        try:
            self._file.save(vote)
        except OSError as error:
            if (problem := error.strerror or str(error)) != self._write_error:
                self._log.error(f"JetStream cannot write a file that its store must have: {error}")
            self._write_error = problem
            return False
        self._write_error = ""
        return True

    def _update_identity(self) -> None:
        """Persist this node's meta group ID, and whether that group has held a stream."""
        file = self._file
        if not file.has_data and (self._meta.machine.has_held_streams or self._worker.groups):
            file.has_data = True
            self._save(file.vote)  # if that fails, the next start derives the flag again
        if file.meta_id == bootstrap.UNKNOWN:
            has_bootstrapped = self._is_member and not file.vote.group_exists and len(self._meta.machine.nodes) <= 1
            # Without a replica of the meta group, nothing shows that the streams on disk belong to the adopted one.
            file.is_unverified |= bool(self._worker.groups) and not self._worker.has_meta_group
            self._adopt(
                bootstrap.new_meta_id(os.urandom)
                if has_bootstrapped
                else bootstrap.choose_meta_id(self._nodes.online_nodes())
            )

    def _set_alone(self, is_alone: bool) -> None:
        """Persist whether this node may create the meta group again if it loses its WAL."""
        if self._file.is_alone != is_alone:
            self._file.is_alone = is_alone
            self._save(self._file.vote)  # if that fails, the next start derives the flag again

    def _adopt(self, meta_id: int) -> None:
        if meta_id == (earlier := self._file.meta_id):
            return
        self._file.meta_id = meta_id
        if self._save(replace(self._file.vote, group_exists=True)):
            self._worker.operate(SetMetaId(meta_id))
        else:
            self._file.meta_id = earlier

    async def _resolve_conflict(self, listener: MetaGroupListener) -> None:
        if self._has_diverged:
            await self._rejoin(listener, "the meta group has recovered without entries that this node holds")
        elif bootstrap.must_yield(self._nodes.local, self._nodes.online_nodes()):
            await self._rejoin(listener, "this node's meta group has never held a stream and yields to another one")
        elif bootstrap.has_missed_removal(self._nodes.local, self._nodes.online_nodes(), self._meta.machine.removed):
            # Its streams may have resumed without it. The next process opens none until it has caught up.
            self._log.warn(
                "Restarting JetStream to rejoin the meta group: this node was removed while it was unreachable"
            )
            self._worker.stop()
            listener.restart()
            await trio.sleep_forever()
        elif self._nodes.check_conflict():
            listener.on_conflict(bool(self._nodes.conflict))

    async def _choose_home(self, listener: MetaGroupListener) -> None:
        match self.supercluster.decide() if self._may_bootstrap else None:
            case home.Adopt(cluster):
                self._nodes.waiting_for = f"the meta group of cluster {cluster!r}"
                await self._change_home(listener, cluster)
            case home.Wait(reason):
                self._nodes.waiting_for = reason
            case None:
                self._nodes.waiting_for = ""

    async def _change_home(self, listener: MetaGroupListener, cluster: str) -> None:
        """Restart on the subjects of another cluster's meta group."""
        if self._leaders.is_leader(META):
            try:
                # `waiting_for` stops new streams, but one may have been proposed already.
                await self._meta.commit(entries.Barrier())
            except ApiError:
                return  # no longer the leader
            if self._meta.machine.has_held_streams:
                return
        file, reason = self._file, f"to join the meta group of cluster {cluster!r}"
        self._log.info(f"Restarting JetStream {reason}")
        file.guest_of = "" if cluster == self._nodes.local.cluster else cluster
        # Tell the followers now, before they elect a leader that could create a stream.
        self._nodes.update_local(
            guest_of=file.guest_of,
            meta_id=bootstrap.UNKNOWN,
            is_member=False,
            leader=0,
            voted_for=0,
            members={},
        )
        self._nodes.broadcast()
        self._set_alone(False)
        # A node that has only lost its `node.json` already holds a replica of that group.
        if self._is_member and not file.has_data:
            self._meta.abandon(reason)
            self._worker.operate(LeaveMeta())
        self._worker.stop()
        file.meta_id = bootstrap.UNKNOWN
        self._save(BootstrapVote(group_exists=True))  # if that fails, the next process decides again
        listener.restart()
        await trio.sleep_forever()

    async def _rejoin(self, listener: MetaGroupListener, reason: str) -> None:
        """Drop the meta replica and exit. The restarted process joins as a new node and keeps its stream files."""
        report = self._log.error if self._file.has_data else self._log.warn
        report(f"Restarting JetStream to rejoin the meta group: {reason}")
        self._set_alone(False)
        self._meta.abandon(reason)
        self._worker.operate(LeaveMeta())
        self._worker.stop()
        if not self._file.has_data:
            self._file.meta_id = bootstrap.UNKNOWN
            self._save(self._file.vote)
        listener.restart()
        await trio.sleep_forever()

    def _bootstrap(self, configured: int, *, quiet_since: float) -> None:
        if self._is_member:
            if not self._file.vote.group_exists:
                # Ensure that this node never bootstraps a second group, even if it loses its WAL.
                self._save(replace(self._file.vote, group_exists=True))
            return
        if not self._may_bootstrap or self.supercluster.find_twin(self._nodes.local.home):
            return
        if self.supercluster.is_only_local_node:
            configured = 1
        peers = {
            node_id: PeerStatus(announcement.voted_for, announcement.is_member)
            for node_id, announcement in self._nodes.peers().items()
            if bootstrap.are_compatible(announcement.meta_id, self._file.meta_id)
            and (announcement.is_member or not announcement.is_guest)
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
                if self._save(vote):
                    self._nodes.announce()
            case Join(nodes=nodes):
                self._worker.operate(JoinMeta(nodes))
            case Bootstrap() if not self._nodes.waiting_for:
                self._log.info("Bootstrapping the JetStream meta group")
                self._worker.operate(CreateMeta())
                self._is_member = True

    # Admission of nodes by the meta leader.

    async def _admit(self, listener: MetaGroupListener, *, standalone: bool) -> None:
        machine = self._meta.machine
        try:
            for announcement in self._nodes.online_nodes():
                if machine.removed.get(announcement.node_id) != announcement.incarnation and self._needs_update(
                    announcement
                ):
                    if announcement.node_id != self._leaders.local_id:
                        self._set_alone(False)
                        if announcement.node_id not in machine.nodes:
                            self._leaders.begin_admission(announcement.node_id)
                    await self._meta.commit(entries.PutNode(_build_record(announcement)))
            for node_id in machine.nodes.keys() - {self._leaders.local_id} if standalone else ():
                await self._meta.commit(entries.RemoveNode(node_id))
            self._set_alone(machine.nodes.keys() == {self._leaders.local_id})
            if not self._proposed_index:
                await listener.on_elected()
            if machine.membership_index > self._proposed_index:
                await listener.on_admitted()
        except ApiError:
            return  # no longer the leader
        if machine.membership_index > self._proposed_index:
            self._proposed_index = machine.membership_index
            self._worker.operate(ChangeMembers(META, machine.membership_index, sorted(machine.nodes)))

    def _needs_update(self, announcement: Announcement) -> bool:
        machine = self._meta.machine
        known = machine.nodes.get(announcement.node_id)
        if not bootstrap.are_compatible(announcement.meta_id, self._file.meta_id):
            return False
        if (
            known is not None
            and not announcement.is_member
            and announcement.cluster != (cluster := self._nodes.cluster_of(known.node_id))
        ):
            self._nodes.warn_once(announcement, f"has the name of a server in cluster {cluster!r}; not adding it")
            return False
        may_be_foreign = announcement.is_member and announcement.meta_id <= bootstrap.LEGACY
        if known is None and may_be_foreign and announcement.node_id not in (self._leaders.local_id, *machine.removed):
            self._nodes.warn_once(announcement, "belongs to a different meta group with its own streams; not adding it")
            return False
        return known != _build_record(announcement)


def _build_record(announcement: Announcement) -> entries.NodeRecord:
    record = entries.NodeRecord(**{name: getattr(announcement, name) for name in entries.NodeRecord.__struct_fields__})
    return record if announcement.is_guest else replace(record, cluster="")
