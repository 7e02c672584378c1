"""A sample of `python -m tests.differential.events`, and the checks of its rule."""

from __future__ import annotations

import pytest

from tests.differential.events.cases import CASES
from tests.differential.events.comparison import compare
from tests.differential.events.states import STATES
from tests.differential.events.transcripts import SERVED, Kind, Observation, Transcript
from tests.differential.events.verdicts import Verdict, judge

CASE_BY_NAME = {str(case): case for case in CASES}
STATE_BY_NAME = {state.name: state for state in STATES}
OBSERVATIONS = {
    "served": SERVED,
    "close": Observation(Kind.CONNECTION, "close"),
    "heartbeat": Observation(Kind.HEARTBEAT, "100 Idle Heartbeat"),
    "change": Observation(Kind.TOLD, "409 Leadership Change"),
    "shutdown": Observation(Kind.TOLD, "409 Server Shutdown [Nats-Pending-Bytes=0 Nats-Pending-Messages=1]"),
    "no_counts": Observation(Kind.TOLD, "409 Server Shutdown"),
    "deleted": Observation(Kind.TOLD, "409 Consumer Deleted"),
    "surplus": Observation(Kind.MISCOUNTED, "2 of 1 messages"),
}


def transcript(names: str) -> Transcript:
    return Transcript(tuple(OBSERVATIONS[name] for name in names.split()))


@pytest.mark.parametrize("case", ["one/sigterm", "three_survivor/kill", "leaf_of_one/sigint"])
async def test_waiting_clients_see_what_they_see_on_nats_server(case: str) -> None:
    findings = await compare(CASE_BY_NAME[case])
    differences = [f"{each.state}\n{each.contrast}" for each in findings if each.verdict is Verdict.DIFFERENT]
    assert not differences, "\n".join(differences)


@pytest.mark.parametrize(
    ("case", "state", "ours", "theirs", "verdict"),
    [
        ("three_survivor/kill", "one_pull", "change", ["change"], Verdict.SAME),
        ("three_survivor/kill", "one_pull", "change", ["", "change"], Verdict.SAME),
        ("three_survivor/kill", "one_pull", "served", ["change"], Verdict.SERVED_INSTEAD),
        ("three_survivor/kill", "one_pull", "", ["change"], Verdict.DIFFERENT),
        ("three_survivor/kill", "one_pull", "", ["change", ""], Verdict.DIFFERENT),
        ("three_survivor/kill", "one_pull", "", ["", ""], Verdict.SILENT_ON_BOTH),
        ("three_survivor/kill", "one_pull", "change", ["served"], Verdict.DIFFERENT),
        ("three_survivor/kill", "one_pull", "change served", ["change"], Verdict.DIFFERENT),
        ("three_survivor/kill", "one_pull", "close served", ["change"], Verdict.DIFFERENT),
        ("three_survivor/kill", "one_pull", "surplus", ["change"], Verdict.DIFFERENT),
        ("three_survivor/kill", "pull_heartbeats", "served", ["change"], Verdict.DIFFERENT),
        ("three_survivor/kill", "pull_heartbeats", "heartbeat served", ["change"], Verdict.SERVED_INSTEAD),
        ("three_survivor/sigint", "one_pull", "shutdown change", ["shutdown change"], Verdict.DIFFERENT),
        ("three_survivor/sigint", "one_pull", "change", ["shutdown change"], Verdict.ACCEPTED),
        ("leaf_of_one/lame_duck", "one_pull", "shutdown", [""], Verdict.ACCEPTED),
        ("leaf_of_one/lame_duck", "one_pull", "no_counts", [""], Verdict.DIFFERENT),
        ("one/sigint", "one_pull", "no_counts close", ["shutdown close"], Verdict.DIFFERENT),
        ("one/sigint", "one_pull", "close shutdown", ["shutdown close"], Verdict.DIFFERENT),
        ("one/delete_stream", "several_pulls", "deleted deleted", ["deleted deleted"], Verdict.SAME),
        ("one/kill_role", "one_pull", "change", [], Verdict.SERVED_OR_TOLD),
        ("one/kill_role", "one_pull", "", [], Verdict.DIFFERENT),
    ],
)
def test_rule(case: str, state: str, ours: str, theirs: list[str], verdict: Verdict) -> None:
    finding = judge(CASE_BY_NAME[case], STATE_BY_NAME[state], transcript(ours), [transcript(each) for each in theirs])
    assert finding.verdict is verdict
