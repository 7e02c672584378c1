"""The differences that are intended. `docs/compatibility/jetstream.md` lists each."""

from __future__ import annotations

import re

from tests.differential.events.transcripts import Kind, Transcript

_PULL_ENDED = re.compile(
    r"409 Leadership Change|409 Server Shutdown \[Nats-Pending-Bytes=\d+ Nats-Pending-Messages=\d+\]"
)


def accepted_reason(*, ours: Transcript, theirs: Transcript) -> str:
    """Return why the transcripts may differ, or an empty string."""
    told, their_told = ours.only(Kind.TOLD), theirs.only(Kind.TOLD)
    others = [kind for kind in Kind if kind is not Kind.TOLD]
    if len(told) != 1 or not _PULL_ENDED.fullmatch(told[0].text) or ours.only(*others) != theirs.only(*others):
        return ""
    if not their_told and not theirs.only(Kind.SERVED):
        return "natsfleet ends a pull that nats-server forgets in silence"
    if len(their_told) > 1 and told[0] in their_told:
        return "natsfleet tells an inbox once where the old and the new leader of nats-server both do"
    return ""
