"""Converts a store of an earlier format when it opens, and refuses a cluster that this would break (docs/formats.md).

One meta entry converts the deployment. The engine then converts each stream, once that has a leader.
"""

from __future__ import annotations

from typing import Final

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.shared.engine.operations import META
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.telemetry.release import STORE_FORMAT_MIN
from natsfleet.shared.wire.stored_formats import UPGRADE_PATHS

ABSENT_NODES_TIMEOUT_S: Final = 5.0
"""How long a conversion waits to hear every node. One that is running announces itself each second."""


def describe_obstacle(local: Announcement, peer: Announcement) -> str:
    """Return why a node with an unconverted or empty store must not run beside `peer`, or an empty string.

    The peer could not read what the node writes, or its operator still counts on a rollback.
    """
    is_related = peer.domain == local.domain and (peer.cluster == local.cluster or peer.home == local.home)
    if not is_related or not peer.is_member or peer.is_leaving:
        return ""
    if peer.store_format_max < STORE_FORMAT_MIN:
        return f"{peer.name} runs a release before 1.2.0"
    if 0 < peer.store_format < STORE_FORMAT_MIN:
        return f"{peer.name} still writes stored format {peer.store_format}"
    return ""


class Conversion:
    """Decides about the step of a node's start between catching up with the meta group and opening its streams."""

    def __init__(self, meta: MetaStore, nodes: Membership, leaders: LeaderTracker, log: Logger) -> None:
        self._meta = meta
        self._nodes = nodes
        self._leaders = leaders
        self._log = log
        self._earlier_format = 0
        self._is_done = False

    def note_format(self) -> None:
        """Remember the format of a store that needs converting, which another node may do first."""
        if self._meta.machine.has_held_streams and self._meta.marked_format < STORE_FORMAT_MIN:
            self._earlier_format = self._meta.marked_format

    def find_refusal(self, peer: Announcement) -> str:
        """Return why this node must stop before it has changed anything, or an empty string."""
        if self._is_done or self._meta.marked_format >= STORE_FORMAT_MIN:
            return ""
        obstacle = describe_obstacle(self._nodes.local, peer)
        return f"{obstacle}, so this node cannot join it. {UPGRADE_PATHS}" if obstacle else ""

    @property
    def needs_entry(self) -> bool:
        """Whether the deployment is unconverted. One that has never held a stream chooses its format with the first."""
        machine = self._meta.machine
        return machine.has_held_streams and machine.store_format < STORE_FORMAT_MIN

    def must_wait(self, *, waited_s: float) -> bool:
        """Return whether a running node may yet cause a refusal. Nodes that are down do not block the others for good."""
        if not self.needs_entry or self._meta.marked_format >= STORE_FORMAT_MIN:
            return False
        agreeing = {node.node_id for node in self._nodes.online_nodes() if node.store_format >= STORE_FORMAT_MIN}
        agreeing.add(self._leaders.local_id)
        if waited_s >= ABSENT_NODES_TIMEOUT_S:
            return self._leaders.leader_of(META) not in agreeing
        return not agreeing.issuperset(self._meta.machine.nodes)

    def finish(self) -> None:
        """Refuse no further peer, and log the conversion if there was one."""
        self._is_done = True
        if self._earlier_format:
            self._log.info(
                f"JetStream has converted its store from format {self._earlier_format} to format {STORE_FORMAT_MIN}, "
                "which releases before 1.2.0 cannot open"
            )
