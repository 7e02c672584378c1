"""Runs the history check on one cluster."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.faults.history.checker import HOLDING_LIMIT_S, MARGIN_S, check
from tests.faults.history.clients import Recorder
from tests.faults.history.plans import draw_rounds, steps_clocks
from tests.faults.history.records import FaultKind, History, Publish
from tests.faults.history.report import describe
from tests.faults.history.streams import TAGS
from tests.faults.history.workload import Workload
from tests.kit.jetstream_clusters import partitionable_cluster


@dataclass(frozen=True)
class Run:
    """The seed fixes the faults and the changes. Their timing and the leaders differ from run to run."""

    seed: int
    faults: int
    kinds: Sequence[FaultKind]
    margin_s: float = MARGIN_S

    def __str__(self) -> str:
        kinds = " ".join(kind.value for kind in self.kinds)
        return f"--seed {self.seed} --faults {self.faults} --margin {self.margin_s:g} --kinds {kinds}"

    async def record(self, directory: Path, recorder: Recorder) -> None:
        """Start a cluster and play the rounds. The recorder keeps its history if that fails."""
        async with partitionable_cluster(directory, tags=TAGS, clocks_may_step=steps_clocks(self.kinds)) as cluster:
            workload = Workload(cluster, recorder, seed=self.seed, bound_s=HOLDING_LIMIT_S + self.margin_s)
            await workload.play(itertools.islice(draw_rounds(self.seed, self.kinds), self.faults))

    def list_failures(self, history: History) -> list[str]:
        """Describe each finding of the checker, with the options that repeat the run."""
        return [f"{describe(each, history)}\n(found with {self})" for each in check(history, margin_s=self.margin_s)]


def summarize(history: History) -> str:
    changes = [request for request in history.requests if not isinstance(request.operation, Publish)]
    acknowledged = sum(1 for request in history.requests if request.seq)
    seen = frozenset().union(*(read.messages for read in history.reads))
    return (
        f"{acknowledged} acknowledged messages, {len(seen)} seen in {len(history.reads)} reads, "
        f"{len(changes)} API requests, {sum(not each.has_succeeded for each in changes)} of them without success"
    )
