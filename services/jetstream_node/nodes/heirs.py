"""Whom a leader hands over to when it is asked to step down (reference: jetstream 7.4). Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from services.jetstream_node.decoding import Struct
from services.jetstream_node.nodes.hello import Hello
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.streams.config import PLACEMENT
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote

STEP_DOWN: Final = Struct("JSApiLeaderStepdownRequest", {"placement": PLACEMENT})


def heir(placement: Mapping[str, Any], members: Sequence[Hello], *, leader: int) -> int:
    """The number of the node that is to lead; 0 for any. `members` are there and have what is led. Raises Refusal."""
    preferred = placement.get("preferred", "")
    if preferred:
        named = next((hello for hello in members if hello.name == preferred), None)
        if named is None:
            raise Refusal(ErrorCode.NO_SUITABLE_PEERS, f"preferred server {quote(preferred)} not known")
        if named.number == leader:
            raise Refusal(ErrorCode.NO_SUITABLE_PEERS, f"preferred server {quote(preferred)} is already leader")
        return named.number
    wanted = {tag.lower() for tag in placement.get("tags", ())}
    able = [
        hello
        for hello in members
        if hello.number != leader
        and placement.get("cluster", hello.cluster) in ("", hello.cluster)
        and wanted <= {tag.lower() for tag in hello.tags}
    ]
    if not able:
        raise Refusal(ErrorCode.NO_SUITABLE_PEERS, "no replacement peer connected")
    return able[0].number if wanted else 0
