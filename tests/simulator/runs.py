"""Runs one script."""

from __future__ import annotations

from dataclasses import dataclass

from tests.simulator.cluster import Cluster
from tests.simulator.damage import list_unexplained_damage
from tests.simulator.isolation import Outcome, simulate
from tests.simulator.scripts import Script
from tests.simulator.workload import Workload


@dataclass(frozen=True)
class Result(Outcome):
    script: Script


def run_script(script: Script) -> Result:
    outcome = simulate(script.seed, lambda surroundings: Workload(Cluster(surroundings, script), script))
    return Result([*outcome.failures, *list_unexplained_damage(outcome.log)], outcome.log, outcome.virtual_s, script)
