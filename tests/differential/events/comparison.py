"""Runs a case on both servers, and judges each client."""

from __future__ import annotations

import trio

from tests.differential.events.cases import Case
from tests.differential.events.recording import Recording, record
from tests.differential.events.states import STATES
from tests.differential.events.verdicts import Finding, Verdict, judge
from tests.kit.servers import ServerKind

REFERENCE_RUNS = 3


async def compare(case: Case, *, reference_runs: int = REFERENCE_RUNS) -> list[Finding]:
    """Run natsfleet once. nats-server's behaviour varies, so it runs again while a client differs from all its runs."""
    ours: Recording = {}
    theirs: list[Recording] = []

    async def record_ours() -> None:
        ours.update(await record(case, ServerKind.NATSFLEET))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(record_ours)
        if case.reference:
            theirs.append(await record(case.reference, ServerKind.NATS_SERVER))
    while True:
        findings = [judge(case, state, ours[state.name], [each[state.name] for each in theirs]) for state in STATES]
        differs = any(each.verdict is Verdict.DIFFERENT for each in findings)
        if not (differs and case.reference and len(theirs) < reference_runs):
            return findings
        theirs.append(await record(case.reference, ServerKind.NATS_SERVER))
