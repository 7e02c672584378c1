"""Selection of the next leader for a stepdown request."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from services.jetstream_node.meta.announcement import Announcement
from services.jetstream_node.schema.decoding import Struct
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.streams.config import PLACEMENT
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote

STEP_DOWN: Final = Struct("JSApiLeaderStepdownRequest", {"placement": PLACEMENT})


def choose_transferee(placement: Mapping[str, Any], members: Sequence[Announcement], *, leader: int) -> int:
    """Return the ID of the next leader among the online `members`, or 0 for any. Raise ApiError if none qualifies."""
    preferred = placement.get("preferred", "")
    if preferred:
        target = next((peer for peer in members if peer.name == preferred), None)
        if target is None:
            raise ApiError(ErrorCode.NO_SUITABLE_PEERS, f"preferred server {quote(preferred)} not known")
        if target.number == leader:
            raise ApiError(ErrorCode.NO_SUITABLE_PEERS, f"preferred server {quote(preferred)} is already leader")
        return target.number
    required_tags = {tag.lower() for tag in placement.get("tags", ())}
    eligible = [
        peer
        for peer in members
        if peer.number != leader
        and placement.get("cluster", peer.cluster) in ("", peer.cluster)
        and required_tags <= {tag.lower() for tag in peer.tags}
    ]
    if not eligible:
        raise ApiError(ErrorCode.NO_SUITABLE_PEERS, "no replacement peer connected")
    return eligible[0].number if required_tags else 0
