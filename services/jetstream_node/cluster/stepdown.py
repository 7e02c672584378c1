"""Selection of the next leader for a stepdown request."""

from __future__ import annotations

from collections.abc import Sequence

from services.jetstream_node.meta.announcement import Announcement
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import Placement
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote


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
