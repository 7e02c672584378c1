"""Selects the next leader of a group, for a stepdown request or to spread the leaders evenly over the nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.schema.config import Placement
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote


def balance_leaders(candidates: Mapping[int, Sequence[int]]) -> dict[int, int]:
    """Choose a leader for each group. Current leaders are ignored, so every node computes the same result."""
    load: Counter[int] = Counter()
    leaders = {}
    for group in sorted(candidates, key=lambda group: (len(candidates[group]), group)):
        if candidates[group]:
            leaders[group] = min(candidates[group], key=lambda node: (load[node], node))
            load[leaders[group]] += 1
    return leaders


def choose_transferee(placement: Placement, members: Sequence[Announcement], *, leader: int) -> int:
    """Return the ID of the next leader among the online `members`, or 0 for any. Raise ApiError if none qualifies."""
    preferred = placement.preferred
    if preferred:
        target = next((peer for peer in members if peer.name == preferred), None)
        if target is None:
            raise ApiError(ErrorCode.NO_SUITABLE_PEERS, f"preferred server {quote(preferred)} not known")
        if target.node_id == leader:
            raise ApiError(ErrorCode.NO_SUITABLE_PEERS, f"preferred server {quote(preferred)} is already leader")
        return target.node_id
    required_tags = {tag.lower() for tag in placement.tags}
    eligible = [
        peer
        for peer in members
        if peer.node_id != leader
        and placement.cluster in ("", peer.cluster)
        and required_tags <= {tag.lower() for tag in peer.tags}
    ]
    if not eligible:
        raise ApiError(ErrorCode.NO_SUITABLE_PEERS, "no replacement peer connected")
    return (
        eligible[0].node_id
        if required_tags or any(placement.cluster not in ("", peer.cluster) for peer in members)
        else 0
    )
