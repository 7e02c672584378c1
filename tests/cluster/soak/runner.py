"""The soak test loop: inject faults, recover and audit until the time is up."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from tests.cluster.soak.audit import audit
from tests.cluster.soak.harness import SoakCluster, open_soak_cluster

HISTORY_LINES = 60


@dataclass(frozen=True, kw_only=True)
class Plan:
    """Soak test parameters. The seed determines everything except process timing."""

    seed: int
    seconds: float
    ours: int
    real: int
    logs: Path | None = None


@dataclass(kw_only=True)
class Outcome:
    """Statistics of a soak run."""

    seed: int
    rounds: int = 0
    published: int = 0
    routes_s: list[float] = field(default_factory=list)
    interest_s: list[float] = field(default_factory=list)

    def __str__(self) -> str:
        slowest = f"routes {max(self.routes_s, default=0):.2f} s, interest {max(self.interest_s, default=0):.2f} s"
        return f"seed {self.seed}: {self.rounds} rounds, {self.published} messages; slowest convergence: {slowest}"


async def soak(plan: Plan, *, report: Callable[[str], None] = print) -> Outcome:
    """Run for `plan.seconds`. Fail on the first violation, reporting the seed and recent events."""
    outcome = Outcome(seed=plan.seed)
    async with open_soak_cluster(seed=plan.seed, ours=plan.ours, real=plan.real, logs=plan.logs) as cluster:
        try:
            await _run_rounds(cluster, plan, outcome, report)
        except Exception as error:
            history = "\n".join(cluster.history[-HISTORY_LINES:])
            error.add_note(f"{history}\nseed {plan.seed}, round {outcome.rounds + 1}; recent events are listed above")
            raise
    return outcome


async def _run_rounds(cluster: SoakCluster, plan: Plan, outcome: Outcome, report: Callable[[str], None]) -> None:
    await cluster.heal()
    cluster.start_traffic()
    end = time.monotonic() + plan.seconds
    while True:
        for _ in range(cluster.rng.randint(5, 25)):
            await cluster.churn()
        if outcome.rounds:
            await cluster.inject_fault()
            for _ in range(cluster.rng.randint(0, 15)):
                await cluster.churn()
            await cluster.heal()
        timings = await audit(cluster)
        outcome.rounds += 1
        outcome.published = cluster.published
        outcome.routes_s.append(timings["routes_s"])
        outcome.interest_s.append(timings["interest_s"])
        cluster.log_event(f"round {outcome.rounds} passed")
        if outcome.rounds % 10 == 0:
            report(str(outcome))
        if time.monotonic() > end:
            return
