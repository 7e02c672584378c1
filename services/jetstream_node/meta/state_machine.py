"""The deterministic state machine of the meta group: the cluster's nodes and stream assignments.

A move is identified by the index of the entry that changed the peers. Until it completes, both the old and the new
peers host the stream, and the previous assignment is kept so that the move can be cancelled.
"""

from __future__ import annotations

import json
import re
from collections.abc import Container
from typing import Final, assert_never

from msgspec import Struct, field
from msgspec.structs import asdict, replace

from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.entries import LEGACY_NODE_ID, ConsumerRecord, MetaEntry, NodeRecord, Voter
from natsfleet.jetstream_node.meta.orphans import ORPHANS_MAX, Orphan, list_removed_sources
from natsfleet.jetstream_node.meta.placement import NodeLoads
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.shared.wire.go_json.decoding import from_json
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.go_json.fields import OmitDefault
from natsfleet.shared.wire.stored_formats import FIRST_LEADER_FORMAT, ORPHANS_FORMAT, SEATS_FORMAT

FIRST_GROUP: Final = 1
VERSIONS: Final = (1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13)
"""A snapshot's version is the stored format, because earlier releases check it before they open any other file."""
SKIPPED_GROUPS: Final = 1 << 16
STREAMS_PER_STEP: Final = 64
CUTOFFS_MAX: Final = 1024
_STREAMS_START: Final = re.compile(r'{"version":[^[{]*"streams": *\[')
"""Every release begins a snapshot like this. Any other text is decoded in one piece."""
_STREAM_START: Final = re.compile(r"\s*,?\s*(?={)")
_DECODER: Final = json.JSONDecoder()
_MALFORMED: Final = "the meta state is malformed"


class MoveOrigin(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A stream's peers and configuration before a move, and the time the move began."""

    peers: tuple[int, ...]
    config: StreamConfig
    started: str = field(default="", name="begun")


class Seat(Struct, frozen=True, forbid_unknown_fields=True):
    """Lets a node be a voter before it has opened the stream. It is void once the node has another storage epoch.

    `since` is the log index of the move that reserved it, or 0 for an initial voter.
    """

    node_id: int = field(name="node")
    storage_epoch: int
    since: int = 0


class StreamAssignment(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, gc=False):
    """A stream's record in the meta state. The JSON keys are part of the stored format.

    `peers` are the assigned nodes. `initial_voters` is cleared after a move. `move_index` is the log index of the move
    in progress, or 0. `version` is the log index of the current configuration. `restorer` is the incarnation that is
    restoring a backup into the stream, or 0.
    """

    account: str
    group: int
    config: StreamConfig
    created: str
    peers: tuple[int, ...] = (LEGACY_NODE_ID,)
    initial_voters: tuple[Voter, ...] = field(default=(), name="birth")
    move_index: int = field(default=0, name="order")
    previous_hosts: tuple[int, ...] = field(default=(), name="former")
    origin: MoveOrigin | None = None
    version: int = 0
    restorer: int = field(default=0, name="filling")
    has_first_leader: OmitDefault[bool] = False
    """The group has started without an election. The key is absent before format 8."""
    final_config: OmitDefault[StreamConfig | None] = None
    """Set while the stream is staged under a temporary name, to replace the one that this configuration names."""
    seats: OmitDefault[tuple[Seat, ...]] = ()
    """A seat lasts while its node is a host. The key is absent before format 12."""
    consumers: OmitDefault[ConsumerRecord] = {}
    """What a leader has last reported, for the time when all hosts are offline."""
    has_unrecorded_consumers: OmitDefault[bool] = False
    """There are too many, so `consumers` is empty."""
    deleted_consumers: OmitDefault[ConsumerRecord] = {}
    """The consumers that were deleted meanwhile. Each stays here until a leader reports that it is gone."""

    def list_consumers(self) -> ConsumerRecord:
        """Return the recorded consumers that have not been deleted since."""
        return {name: created for name, created in self.consumers.items() if not self.has_deleted(name, created)}

    def has_deleted(self, consumer: str, created: str) -> bool:
        """Return whether the leader must delete this consumer."""
        return self.deleted_consumers.get(consumer) == created

    @property
    def hosts(self) -> tuple[int, ...]:
        """The assigned peers and, during a move, the previous ones."""
        if not self.previous_hosts:
            return self.peers
        return (*self.peers, *(host for host in self.previous_hosts if host not in self.peers))

    @property
    def settled_peers(self) -> tuple[int, ...]:
        """The peers before the move in progress, or else the assigned ones."""
        return self.peers if self.origin is None else self.origin.peers

    @property
    def leaving_peers(self) -> tuple[int, ...]:
        """The settled peers that the move in progress takes the stream from."""
        return tuple(peer for peer in self.settled_peers if peer not in self.peers)

    @property
    def new_seats(self) -> tuple[Seat, ...]:
        """The seats of the peers that the move in progress adds. It does not wait for them."""
        return tuple(
            seat for seat in self.seats if seat.node_id in self.peers and seat.node_id not in self.settled_peers
        )

    @property
    def awaited_peers(self) -> tuple[int, ...]:
        """The peers that must copy the stream before the move in progress can end."""
        others = {*self.settled_peers, *(seat.node_id for seat in self.seats)}
        return tuple(peer for peer in self.peers if peer not in others)

    @property
    def lacks_peers(self) -> bool:
        """Whether fewer peers are assigned than the configuration has replicas."""
        return len(self.peers) < self.config.num_replicas

    def awaits_replacement(self, removed: Container[int]) -> bool:
        """Return whether the move must wait for a further peer, because it would leave too few working replicas."""
        is_shrinking = self.lacks_peers and len(self.peers) < len(self.settled_peers)
        return is_shrinking and any(peer not in removed for peer in self.leaving_peers)


class AssignmentChange(Struct, frozen=True):
    """A stream's assignment before and after an entry. None means that the stream does not exist."""

    before: StreamAssignment | None
    after: StreamAssignment | None
    is_creation: bool = False
    """The entry has created the stream. A snapshot can also bring a stream, which may have been updated since."""
    replaced: StreamAssignment | None = None
    """Another stream, which the entry has deleted to give its name to this one."""


class _Snapshot(Struct, frozen=True, kw_only=True):
    version: int
    applied: int
    next_group: int
    streams: list[StreamAssignment]
    nodes: list[NodeRecord] = []
    removed: list[tuple[int, int]] = []
    membership_index: int = field(default=0, name="members_order")
    epoch: int = 0
    store_format: int = 1
    skipped: list[int] = []
    backups: OmitDefault[dict[str, int]] = {}
    purges: OmitDefault[dict[str, int]] = {}
    cutoffs: OmitDefault[tuple[tuple[int, int], ...]] = ()
    orphans: OmitDefault[tuple[Orphan, ...]] = ()
    tier_owner: OmitDefault[entries.TierOwner] = entries.TierOwner()


class MetaStateMachine:
    """The meta state as of log index `applied`. Group IDs are never reused."""

    def __init__(self) -> None:
        self.assignments: dict[tuple[str, str], StreamAssignment] = {}
        self.by_group: dict[int, StreamAssignment] = {}
        self._encoded: dict[int, str] = {}
        """The JSON of each assignment, by group, so that a snapshot only has to join them."""
        self.unsettled: set[int] = set()
        """The groups of the streams that are moving or lack peers."""
        self.loads = NodeLoads()
        self.nodes: dict[int, NodeRecord] = {}
        self.removed: dict[int, int] = {}
        """Removed nodes, each with the incarnation that must not rejoin."""
        self.membership_index = 0
        """Index of the last entry that added or removed a node."""
        self.applied = 0
        self.next_group = FIRST_GROUP
        self.epoch = 0
        self.store_format = 1
        """The newest stored format that nodes may write."""
        self.backups: dict[str, int] = {}
        """The Unix time of each account's last successful backup."""
        self.purges: dict[str, int] = {}
        """The accounts that are being purged, each with the group ID below which its streams are to be deleted."""
        self.orphans: dict[str, Orphan] = {}
        """By ID, oldest first."""
        self.tier_owner = entries.TierOwner()
        self._cutoffs: dict[int, int] = {}
        """The `cutoff_ns` of the latest deletions by group, oldest first."""
        self._skipped: list[int] = []
        """The first group ID of each skipped range."""

    def apply(self, index: int, entry: MetaEntry) -> AssignmentChange | None:
        """Apply an entry. Return the stream change, or None if no stream changed."""
        if index <= self.applied:
            return None
        self.applied = index
        match entry:
            case entries.CreateStream():
                return self._create(index, entry)
            case entries.UpdateStream():
                return self._update(index, entry)
            case entries.CompleteMove(account, name, move_index):
                before = self.assignments.get((account, name))
                if before is None or before.move_index != move_index:
                    return None
                return self._put(before, self._settle(before))
            case entries.CompleteRestore(account, name):
                before = self.assignments.get((account, name))
                return None if before is None else self._put(before, replace(before, restorer=0))
            case entries.ActivateReplacement():
                return self._activate_replacement(index, entry)
            case entries.RecordBackup(accounts, time_s):
                self.backups |= dict.fromkeys(accounts, time_s)
            case entries.DeleteStream(account, name, cutoff_ns):
                before = self._delete(account, name, cutoff_ns=cutoff_ns)
                return AssignmentChange(before, None) if before else None
            case entries.RecordConsumers() | entries.DeleteConsumer():
                return self._change_consumers(entry)
            case entries.ForgetOrphans(ids):
                for orphan_id in ids:
                    self.orphans.pop(orphan_id, None)
            case entries.SetTierOwner(owner):
                if owner.generation == self.tier_owner.generation + 1:
                    self.tier_owner = owner
            case entries.BeginPurge(account):
                self.purges[account] = self.next_group
            case entries.CompletePurge(account, below):
                if self.purges.get(account) == below:
                    del self.purges[account]
            case entries.PutNode(node):
                self._admit(index, node)
            case entries.RemoveNode(node_id):
                if node_id in self.nodes:
                    self.removed[node_id] = self.nodes.pop(node_id).incarnation
                    self.membership_index = index
            case entries.Barrier(epoch) if epoch > self.epoch:
                self.epoch = epoch
                self._skipped.append(self.next_group)
                self.next_group += SKIPPED_GROUPS
            case entries.Barrier(store_format=store_format):
                self.store_format = max(self.store_format, store_format)
            case _:
                assert_never(entry)
        return None

    def _create(self, index: int, entry: entries.CreateStream) -> AssignmentChange | None:
        if (entry.account, entry.config.name) in self.assignments:
            return None
        assignment = StreamAssignment(**asdict(entry), group=self.next_group, version=index)
        if self.store_format >= FIRST_LEADER_FORMAT and len(entry.peers) > 1:
            assignment = replace(assignment, has_first_leader=True)
        self.next_group += 1
        return self._put(None, assignment)

    def _update(self, index: int, entry: entries.UpdateStream) -> AssignmentChange | None:
        before = self.assignments.get((entry.account, entry.config.name))
        if before is None:
            return None
        self._note_orphans(before, entry.config)
        after = replace(before, config=entry.config, version=index)
        if entry.peers is not None and (entry.peers != before.peers or entry.abandoned or entry.absent):
            origin = before.origin or MoveOrigin(peers=before.peers, config=before.config, started=entry.started)
            origin = replace(origin, peers=tuple(peer for peer in origin.peers if peer not in entry.abandoned))
            hosts = tuple(host for host in before.hosts if host not in entry.abandoned)
            after = replace(after, peers=entry.peers, move_index=index, previous_hosts=hosts, origin=origin)
            seats = {seat.node_id: seat for seat in before.seats if seat.node_id in hosts}
            for node_id in entry.absent:
                if node_id in self.nodes:
                    seats.setdefault(node_id, Seat(node_id, self.nodes[node_id].storage_epoch, index))
            after = replace(after, seats=tuple(seats.values()))
        return self._put(before, after)

    def _settle(self, moved: StreamAssignment) -> StreamAssignment:
        """An initial voter that stays keeps its peer ID, since it may have been down ever since the creation."""
        initial = [Seat(*voter) for voter in moved.initial_voters if voter[0] in moved.settled_peers]
        by_node = {seat.node_id: seat for seat in (*initial, *moved.seats) if seat.node_id in moved.peers}
        seats = tuple(by_node.values()) if self.store_format >= SEATS_FORMAT and len(moved.peers) > 1 else ()
        return replace(moved, initial_voters=(), seats=seats, move_index=0, previous_hosts=(), origin=None)

    def _change_consumers(self, entry: entries.RecordConsumers | entries.DeleteConsumer) -> AssignmentChange | None:
        if (before := self.by_group.get(entry.group)) is None:
            return None
        deleted = before.deleted_consumers
        if isinstance(entry, entries.DeleteConsumer):
            return self._put(before, replace(before, deleted_consumers={**deleted, entry.name: entry.created}))
        if not entry.too_many:
            deleted = {name: created for name, created in deleted.items() if entry.consumers.get(name) == created}
        after = replace(before, consumers=entry.consumers, has_unrecorded_consumers=entry.too_many)
        return self._put(before, replace(after, deleted_consumers=deleted))

    def _delete(self, account: str, name: str, *, cutoff_ns: int) -> StreamAssignment | None:
        if (before := self.assignments.pop((account, name), None)) is not None:
            del self.by_group[before.group], self._encoded[before.group]
            self._note_orphans(before, None)
            self.unsettled.discard(before.group)
            self.loads.record(before.config, before.peers, -1)
            if cutoff_ns:
                self._cutoffs[before.group] = cutoff_ns
            if len(self._cutoffs) > CUTOFFS_MAX:
                del self._cutoffs[next(iter(self._cutoffs))]
        return before

    def _note_orphans(self, before: StreamAssignment, after: StreamConfig | None) -> None:
        """Record the mirror or sources that a stream loses, unless their origin is known to keep no consumer."""
        if self.store_format < ORPHANS_FORMAT:
            return
        for number, source in enumerate(list_removed_sources(before.config, after)):
            origin = self.assignments.get((before.account, source.name))
            if not source.external.api and (origin is None or origin.config.retention == "limits"):
                continue
            orphan = Orphan(
                id=f"{self.applied}.{number}",
                account=before.account,
                stream=before.config.name,
                is_mirror=before.config.mirror is not None,
                source=source,
            )
            self.orphans[orphan.id] = orphan
            if len(self.orphans) > ORPHANS_MAX:
                del self.orphans[next(iter(self.orphans))]

    def _activate_replacement(self, index: int, entry: entries.ActivateReplacement) -> AssignmentChange | None:
        account, name = entry.account, entry.name
        before = self.assignments.get((account, name))
        if before is None or (config := before.final_config) is None:
            return None
        replaced = self._delete(account, config.name, cutoff_ns=entry.cutoff_ns)
        del self.assignments[account, name]
        change = self._put(before, replace(before, config=config, final_config=None, version=index))
        return replace(change, replaced=replaced)

    def _put(self, before: StreamAssignment | None, after: StreamAssignment) -> AssignmentChange:
        if before is not None:
            self.loads.record(before.config, before.peers, -1)
        self.add_stream(after, json.dumps(to_json(after)))
        return AssignmentChange(before, after, is_creation=before is None)

    def add_stream(self, assignment: StreamAssignment, text: str) -> None:
        """Index an assignment. `text` is its JSON."""
        self.assignments[assignment.account, assignment.config.name] = self.by_group[assignment.group] = assignment
        self._encoded[assignment.group] = text
        self.loads.record(assignment.config, assignment.peers, 1)
        is_settled = not assignment.move_index and not assignment.lacks_peers
        (self.unsettled.discard if is_settled else self.unsettled.add)(assignment.group)

    def _admit(self, index: int, node: NodeRecord) -> None:
        if node.node_id not in self.nodes:
            self.membership_index = index
        self.nodes[node.node_id] = node
        self.removed.pop(node.node_id, None)

    def was_deleted(self, group: int) -> bool:
        """Return whether this group ID belonged to a stream that has been deleted."""
        is_skipped = any(first <= group < first + SKIPPED_GROUPS for first in self._skipped)
        return group < self.next_group and group not in self.by_group and not is_skipped

    def find_cutoff(self, group: int) -> int | None:
        """Return a time after which a deleted stream should have stored nothing, if one is known."""
        if group in self._cutoffs or len(self._cutoffs) < CUTOFFS_MAX:
            return self._cutoffs.get(group)
        return next(iter(self._cutoffs.values()))  # a forgotten deletion was before the oldest known one

    @property
    def has_held_streams(self) -> bool:
        """Whether a stream was ever created."""
        return self.next_group > FIRST_GROUP

    def snapshot(self, *, format_min: int = 1) -> str:
        """Serialize the state as JSON. `format_min` raises the snapshot's version without changing the state."""
        snapshot = _Snapshot(
            version=min(max(self.store_format, format_min), max(VERSIONS)),
            applied=self.applied,
            next_group=self.next_group,
            streams=[],
            nodes=list(self.nodes.values()),
            removed=list(self.removed.items()),
            membership_index=self.membership_index,
            epoch=self.epoch,
            store_format=self.store_format,
            skipped=self._skipped,
            backups=self.backups,
            purges=self.purges,
            cutoffs=tuple(self._cutoffs.items()),
            orphans=tuple(self.orphans.values()),
            tier_owner=self.tier_owner,
        )
        head, _, tail = json.dumps(to_json(snapshot)).partition("[]")  # `streams` is the first list
        streams = ", ".join([self._encoded[assignment.group] for assignment in self.assignments.values()])
        return f"{head}[{streams}]{tail}"

    def restore(self, text: str) -> int:
        """Replace the state with a snapshot and return its version. Raise ValueError if that is unsupported."""
        return self.install(SnapshotReader(text))

    def install(self, reader: SnapshotReader) -> int:
        """Like `restore`, for a snapshot of which some steps may have been read."""
        snapshot = reader.finish()
        self.applied = snapshot.applied
        self.next_group = snapshot.next_group
        streams = reader.streams
        self.assignments, self.by_group, self._encoded = streams.assignments, streams.by_group, streams._encoded
        self.loads, self.unsettled = streams.loads, streams.unsettled
        self.nodes = {node.node_id: node for node in snapshot.nodes}
        self.removed = dict(snapshot.removed)
        self.membership_index = snapshot.membership_index
        self.store_format = snapshot.store_format
        self.backups, self.purges = dict(snapshot.backups), dict(snapshot.purges)
        self._cutoffs = dict(snapshot.cutoffs)
        self.orphans = {orphan.id: orphan for orphan in snapshot.orphans}
        self.tier_owner = snapshot.tier_owner
        self.epoch, self._skipped = snapshot.epoch, snapshot.skipped
        return snapshot.version


class SnapshotReader:
    """Decodes a snapshot in steps, because the work grows with its streams. Every method may raise ValueError."""

    def __init__(self, text: str) -> None:
        self.text: Final = text
        self.streams: Final = MetaStateMachine()
        """Holds the streams that have been read, and nothing else."""
        found = _STREAMS_START.match(text)
        self._start = self._at = found.end() if found else len(text)
        _check_version(f"{text[: self._start]}]}}" if found else text)

    def read_step(self) -> bool:
        """Read further streams, and return whether there may be more."""
        text = self.text
        for _ in range(STREAMS_PER_STEP):
            if not (found := _STREAM_START.match(text, self._at)):
                return False
            try:
                value, self._at = _DECODER.raw_decode(text, found.end())
            except RecursionError:
                raise ValueError(_MALFORMED) from None
            self.streams.add_stream(from_json(value, StreamAssignment), text[found.end() : self._at])
        return True

    def finish(self) -> _Snapshot:
        """Read the remaining streams, and return the rest of the state."""
        while self.read_step():
            pass
        snapshot = from_json(_check_version(self.text[: self._start] + self.text[self._at :]), _Snapshot)
        for assignment in snapshot.streams:
            self.streams.add_stream(assignment, json.dumps(to_json(assignment)))
        return snapshot


def _check_version(text: str) -> object:
    """Return the JSON value of a snapshot whose version this release reads."""
    try:
        state = json.loads(text)
        version = state["version"]
    except (KeyError, TypeError, RecursionError):
        raise ValueError(_MALFORMED) from None
    if version not in VERSIONS:
        raise ValueError(
            f"the meta state has format version {version}, "
            f"but this release reads only up to {max(VERSIONS)}; run the release that wrote it"
        )
    return state
