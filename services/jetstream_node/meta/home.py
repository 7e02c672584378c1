"""Decides which cluster's meta group a node of a supercluster belongs to (`docs/design/raft.md#across-gateways`).

A meta group is named after its *home*, the cluster that bootstrapped it. Members in other clusters are *guests*. A
group that has held a stream never changes its home. Otherwise one node decides for its cluster or group, and the
others follow that node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TypeAlias

from msgspec import Struct

from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.bootstrap import UNKNOWN
from natsfleet.shared.role_link.info import RemoteCluster
from natsfleet.shared.telemetry.release import STORE_FORMAT_MIN


class DomainView(Struct, frozen=True, kw_only=True):
    """What a node knows of its domain. `others` are the online nodes of all clusters and meta groups."""

    local: Announcement
    others: Sequence[Announcement]
    gateways: Collection[RemoteCluster] = ()
    former_peers: Collection[Announcement] = ()
    """Those of `others` that this node's meta state lists, but that announce another home."""
    is_complete: bool = True
    """Every JetStream node that the routes name is online."""
    is_quiet: bool = True
    """No node or gateway has appeared recently."""

    def group(self, home: str) -> list[Announcement]:
        """Return the online nodes with this home."""
        return [node for node in (self.local, *self.others) if node.home == home]


class Adopt(Struct, frozen=True):
    """Join the meta group of this cluster."""

    home: str


class Wait(Struct, frozen=True):
    """Neither bootstrap a meta group nor create a first stream. `reason` completes "waiting for"."""

    reason: str


Decision: TypeAlias = Adopt | Wait | None


def decide(view: DomainView) -> Decision:
    """Return the node's next action, or None if it stays with its home."""
    local, group = view.local, view.group(view.local.home)
    if (followed := _find_followed(view)) is not None:
        return Adopt(followed)
    if any(node.has_data for node in group):
        return None
    if local.is_guest and not local.is_member:
        return Wait(f"the meta group of cluster {local.home!r}")
    homes = {node.home for node in view.others if node.home != local.home and not find_obstacle(view, node.home)}
    best = min((local.home, *homes), key=lambda home: _rank(view, home))
    if best != local.home:
        return _approach(view, best)
    return None if any(node.is_member for node in group) else _check_gateways(view)


def _rank(view: DomainView, home: str) -> tuple[bool, bool, bool, bool, bool, bool, str]:
    """Return a sort key that prefers data, then members here, then several clusters, then progress in the bootstrap."""
    group = view.group(home)
    has_data = any(node.has_data for node in group)
    # The members of a cluster that has lost its stores still count towards their group's quorum.
    recorded = {cluster for node in group if node.has_data for cluster in node.members.values()}
    has_members_here = view.local.cluster in recorded
    spans = has_data and (any(node.is_guest for node in group) or bool(recorded - {home}))
    is_led = has_data or any(node.leader for node in group)
    exists = is_led or any(node.is_member for node in group)
    has_votes = exists or any(node.voted_for for node in group)
    return (
        not has_data,
        not has_members_here,
        not spans,
        not is_led,
        not exists,
        not has_votes,
        home if has_votes else "",
    )


def _find_followed(view: DomainView) -> str | None:
    """Return the home to which nodes of this cluster or meta group have moved, if this node should follow them."""
    local = view.local
    related = (*view.former_peers, *(node for node in view.others if node.cluster in (local.cluster, local.home)))
    homes = {node.home for node in related if node.home != local.home and (node.is_guest or node.has_data)}
    if not homes:
        return None
    best = min(homes, key=lambda home: (_rank(view, home), home))
    if not local.is_guest and local.meta_id == UNKNOWN:
        # A new node, or one that has lost its `node.json`.
        has_own_group = any(node.has_data and node.meta_id != UNKNOWN for node in view.group(local.home))
        return None if has_own_group else best
    if any(node.has_data for node in view.group(local.home)):
        return None
    # A guest that has just started may not have heard from its own group yet.
    knows_own_group = view.is_quiet or not local.is_guest
    return best if knows_own_group and _rank(view, best) < _rank(view, local.home) else None


def _approach(view: DomainView, home: str) -> Decision:
    """Adopt a better home if this node decides for its group and knows enough."""
    local, group = view.local, view.group(view.local.home)
    if any(node.is_member for node in group):
        decider = local.leader
    elif view.is_complete:
        decider = min(node.node_id for node in group)
    else:
        # A missing node may hold the last copy of this cluster's own streams.
        return Wait(f"every JetStream node in this cluster's routes, to join the meta group of cluster {home!r}")
    is_running = any(node.leader and (node.store_format or not node.has_data) for node in view.group(home))
    has_heard_all = view.is_quiet or not _list_unheard(view)
    if decider == local.node_id and is_running and has_heard_all:
        return Adopt(home)
    return Wait(f"the meta group of cluster {home!r}")


def _list_unheard(view: DomainView) -> list[RemoteCluster]:
    heard = {node.cluster for node in view.others}
    return [gateway for gateway in view.gateways if gateway.name not in heard]


def _check_gateways(view: DomainView) -> Wait | None:
    """Allow a bootstrap once a majority of the configured clusters is known to have no meta group to join."""
    unheard = _list_unheard(view)
    if silent := sorted(gateway.name for gateway in unheard if gateway.is_in_domain):
        return Wait(f"the JetStream nodes of {', '.join(silent)}")
    missing = sorted(gateway.name for gateway in unheard if gateway.is_configured and not gateway.is_connected)
    if 2 * len(missing) >= 1 + sum(gateway.is_configured for gateway in view.gateways):
        return Wait(f"gateways to a majority of the clusters; not connected: {', '.join(missing)}")
    return None if view.is_quiet or (view.gateways and not unheard) else Wait("other clusters")


def find_twin(node: Announcement, group: Iterable[Announcement]) -> str:
    """Return another cluster in which `group` has a node with this name or ID, or an empty string."""
    for other in group:
        is_same = node.node_id == other.node_id or node.name == other.name
        if (cluster := other.cluster if is_same else other.members.get(node.node_id, node.cluster)) != node.cluster:
            return cluster
    return ""


def find_obstacle(view: DomainView, home: str) -> str:
    """Return why this node's group cannot join the one of `home`, or an empty string."""
    ours, theirs = view.group(view.local.home), view.group(home)
    if any(node.has_data for node in ours) and any(node.has_data for node in theirs):
        return "both have held streams; see docs/howto/supercluster.md to merge them"
    if duplicates := sorted(node.name for node in ours if find_twin(node, theirs)):
        return f"server names or node IDs occur in both: {', '.join(duplicates)}"
    if any(not node.has_gateway or node.lacks_gateways for node in (*ours, *theirs)):
        return "some nodes have no gateway"
    holders = [node for node in (*ours, *theirs) if node.has_data]
    if 0 < max((node.store_format for node in holders), default=0) < STORE_FORMAT_MIN:
        return f"the upgrade of cluster {holders[0].cluster!r} is not finalized"
    return ""
