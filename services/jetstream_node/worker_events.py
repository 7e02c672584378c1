"""Routes the stream worker's events to the meta state, the reconciler and the operator."""

from __future__ import annotations

from collections.abc import Callable
from typing import assert_never

from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.meta_group import MetaGroup
from natsfleet.jetstream_node.meta.entries import MetaEntry
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, SnapshotReader
from natsfleet.jetstream_node.monitoring.incidents import IncidentReporter
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.jetstream_node.storage.key_files import KeyRotation
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.received_snapshots import ReceivedSnapshots
from natsfleet.jetstream_node.storage.worker_client import NodeEvent
from natsfleet.shared.engine.operations import META
from natsfleet.shared.engine.stream_events import (
    Incident,
    IncidentReported,
    MembershipChanged,
    MetaSnapshotReceived,
    RoleChanged,
    TransferChanged,
    TransferSettled,
)


class WorkerEvents:
    """Receives what the worker reports without a request. `halt` stops the role with a fatal error.

    `on_nodes_changed` is called after a meta entry that may have changed a node's name or cluster.
    """

    def __init__(
        self,
        meta: MetaStore,
        meta_group: MetaGroup,
        leaders: LeaderTracker,
        reconciler: Reconciler,
        transfers: LeaderTransfers,
        incidents: IncidentReporter,
        rotation: KeyRotation,
        halt: Callable[[str], None],
        *,
        on_nodes_changed: Callable[[], None],
        start_soon: Callable[..., None],
    ) -> None:
        self._on_nodes_changed = on_nodes_changed
        self._meta = meta
        self._meta_group = meta_group
        self._leaders = leaders
        self._reconciler = reconciler
        self._transfers = transfers
        self._incidents = incidents
        self._rotation = rotation
        self._halt = halt
        self._snapshots = ReceivedSnapshots(self._install_snapshot, start_soon)

    def on_meta_entry(self, index: int, entry: MetaEntry) -> AssignmentChange | None:
        """Apply a committed meta entry."""
        self._snapshots.complete()
        change = self._meta.apply(index, entry)
        if change is None:
            self._on_nodes_changed()
        self._check_format()
        return change

    def handle(self, event: NodeEvent) -> None:
        """Pass an event to the parts that it concerns."""
        if not isinstance(event, MetaSnapshotReceived) and event.group == META:
            self._snapshots.complete()
        match event:
            case MetaSnapshotReceived(index, state):
                self._snapshots.receive(index, state.decode())
            case RoleChanged(group, role, leader, term):
                self._leaders.update(group, leader, term=term)
                if group == META:
                    self._meta_group.on_role_change(role)
                else:
                    self._reconciler.on_role_change(group, role)
            case TransferChanged(group, is_active):
                self._transfers.on_change(group, is_active=is_active)
            case TransferSettled(group):
                self._transfers.on_settled(group)
            case MembershipChanged(group, change_index, nodes):
                if group == META:
                    self._leaders.end_admission(nodes)
                else:
                    self._reconciler.on_membership_change(group, change_index)
            case IncidentReported(group, incident):
                self._on_incident(group, incident)
            case _:
                assert_never(event)

    def _install_snapshot(self, index: int, reader: SnapshotReader) -> None:
        self._meta.install_snapshot(index, reader)
        self._on_nodes_changed()
        self._check_format()

    def _check_format(self) -> None:
        if problem := self._meta.format_problem():
            self._halt(f"Can't run JetStream: {problem}")

    def _on_incident(self, group: int, incident: Incident) -> None:
        """React to a replica incident, or report it to the operator."""
        match incident.kind:
            case "checkpoint_wanted":
                self._meta.start_checkpoint()
            case "reencrypted":
                self._rotation.retire_earlier_keys(self._meta.reencrypt)
            case "readable" | "unreadable":
                self._reconciler.on_readable_change(group, incident.kind == "readable")
            case "recovered" if group == META and incident.index:
                self._meta.on_entries_lost(first=incident.index, last=incident.last)
                self._incidents.report(group, replace(incident, last=incident.index - 1))
            case "diverged":
                self._meta_group.on_diverged()
            case "unknown_format":
                self._halt(
                    f"JetStream entry {incident.index} of group {group} has an unknown format version; upgrade this node"
                )
            case _:
                self._incidents.report(group, incident)
