"""The differences in responses that are intended. `docs/compatibility/jetstream.md` lists each."""

from __future__ import annotations

from tests.differential.placement.stream_run import Situation

NO_SUITABLE_PEERS = 10005
PEER_REMAP_FAILED = 10075


def accepted_reason(situation: Situation, *, ours: int, theirs: int) -> str:
    """Return why the two error codes may differ, or an empty string. Code 0 is success."""
    is_refused = ours in (NO_SUITABLE_PEERS, PEER_REMAP_FAILED) and not theirs
    if is_refused and situation.replicas <= 2 and situation.down == "down outsider":
        return "natsfleet refuses a change whose new peers would have no quorum, because one is down"
    return ""
