"""Builds the `RAFTZ` response: the state of this node's replicated groups."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.cluster.info import ClusterContext
from services.jetstream_node.cluster.roster import peer_id
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.storage.queries import RaftStatus
from services.shared.wire.times import format_go_duration, rfc3339

FIELDS: Final = {"account": "string", "group": "string"}
"""Request options and their types."""
META_NAME: Final = "_meta_"


class Group(Struct, frozen=True, kw_only=True):
    """A Raft group's public name, its local status and the time of its last leader change."""

    account: str
    name: str
    status: RaftStatus
    since_ns: int


def build_raftz(
    context: ClusterContext, groups: Sequence[Group], options: Mapping[str, Any], *, local_id: int
) -> JsonObject:
    """Return the groups of the requested account, by name. The default is the system account."""
    account = options.get("account") or context.system_account
    group_filter = options.get("group")
    rendered = {
        group.name: _render_group(context, group, local_id=local_id)
        for group in sorted(groups, key=lambda item: item.name)
        if group.account == account and group_filter in (None, "", group.name)
    }
    return {account: rendered} if rendered else {}


def _render_group(context: ClusterContext, group: Group, *, local_id: int) -> JsonObject:
    status = group.status

    def peer(node_id: int) -> str:
        return peer_id(context.name_of(node_id))

    leader, voters = status.leader, status.voters
    compacted, last = status.compacted, status.last
    return {
        "id": peer(local_id),
        "state": "LEADER" if leader == local_id else "FOLLOWER",
        "size": len(voters),
        "quorum_needed": len(voters) // 2 + 1,
        "committed": status.commit,
        "applied": status.applied,
        **({"leader": peer(leader)} if leader else {}),
        **({"leader_since": rfc3339(group.since_ns)} if leader == local_id else {}),
        "ever_had_leader": status.term > 0,
        "term": status.term,
        **({"voted_for": peer(status.vote)} if status.vote else {}),
        "pterm": status.last_term,
        "pindex": last,
        "system_account": True,
        "traffic_account": context.system_account,
        "wal": {"messages": last - compacted, "first_seq": compacted + 1, "last_seq": last},
        "peers": {
            peer(node_id): _render_peer(context, node_id, status) for node_id in sorted(voters) if node_id != local_id
        },
    }


def _render_peer(context: ClusterContext, node_id: int, status: RaftStatus) -> JsonObject:
    """Describe a peer. Only the leader knows its replication progress."""
    progress = next((other for other in status.followers if other.node == node_id), None)
    info: JsonObject = {"name": context.name_of(node_id), "known": True}
    if progress is None:
        return info
    replicated = {"last_replicated_index": status.last - progress.lag}
    return info | replicated | {"last_seen": format_go_duration(progress.inactive_ns)}
