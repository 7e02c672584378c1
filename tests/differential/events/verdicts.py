"""The rule: natsfleet says the same as nats-server, or serves the request instead."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from tests.differential.events.accepted import accepted_reason
from tests.differential.events.cases import Case, Event
from tests.differential.events.states import State
from tests.differential.events.transcripts import SERVED, Kind, Transcript


class Verdict(Enum):
    """Only `DIFFERENT` fails."""

    SAME = "the same as on nats-server"
    SILENT_ON_BOTH = "neither served nor told, as on nats-server"
    SERVED_INSTEAD = "served instead"
    SERVED_OR_TOLD = "served or told, in an event that nats-server does not have"
    ACCEPTED = "accepted"
    DIFFERENT = "different"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """The verdict on one client. `theirs` has a transcript for each run of nats-server."""

    case: Case
    state: str
    ours: Transcript
    theirs: tuple[Transcript, ...]
    verdict: Verdict
    reason: str = ""

    @property
    def contrast(self) -> str:
        theirs = dict.fromkeys(map(str, self.theirs)) or ["(has no such event)"]
        return "\n".join([f"natsfleet:   {self.ours}", *(f"nats-server: {each}" for each in theirs)])


def judge(case: Case, state: State, ours: Transcript, theirs: Sequence[Transcript]) -> Finding:
    """Compare with every run of nats-server, of which one must agree."""

    def finding(verdict: Verdict, reason: str = "") -> Finding:
        return Finding(case=case, state=state.name, ours=ours, theirs=tuple(theirs), verdict=verdict, reason=reason)

    # Both servers report a deletion to each pull. In any other event an inbox is told only once.
    if len(ours.only(Kind.TOLD)) > 1 and case.event not in (Event.DELETE_CONSUMER, Event.DELETE_STREAM):
        return finding(Verdict.DIFFERENT)
    if not theirs:
        is_told = len(ours.observations) == len(ours.only(Kind.TOLD)) == 1
        is_served = _is_served(state, ours) and not ours.only(Kind.CONNECTION)
        return finding(Verdict.SERVED_OR_TOLD if is_told or is_served else Verdict.DIFFERENT)
    if not ours.observations:
        # One unlucky run of nats-server does not excuse silence.
        return finding(Verdict.DIFFERENT if any(each.observations for each in theirs) else Verdict.SILENT_ON_BOTH)
    if ours in theirs:
        return finding(Verdict.SAME)
    for other in theirs:
        # Where both serve, they must also say the same.
        is_instead = not _is_served(state, other) and ours.only(Kind.CONNECTION) == other.only(Kind.CONNECTION)
        if is_instead and _is_served(state, ours):
            return finding(Verdict.SERVED_INSTEAD)
    for other in theirs:
        if reason := accepted_reason(ours=ours, theirs=other):
            return finding(Verdict.ACCEPTED, reason)
    return finding(Verdict.DIFFERENT)


def _is_served(state: State, transcript: Transcript) -> bool:
    has_heartbeats = bool(transcript.only(Kind.HEARTBEAT))
    return transcript.only(Kind.SERVED, Kind.TOLD) == (SERVED,) and has_heartbeats == state.has_heartbeats
