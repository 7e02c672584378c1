"""J7: overlapping updates, moves and removals, while nodes stop and return, lose nothing and end as they are reported.

These are batches of `tests/differential/placement`, without nats-server. Set `FAULT_CYCLES=20` for twenty of each cluster
size, and `FAULT_SEED` for other ones.
"""

from __future__ import annotations

import os

import pytest

from tests.differential.placement.batch import run_batch
from tests.faults.lengths import cycles
from tests.kit.servers import ServerKind

STREAMS = 4


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("run", range(cycles(1)))
async def test_j7_overlapping_operations_end_as_reported(tmp_path, nodes, run):
    first = (int(os.environ.get("FAULT_SEED") or 0) + run) * STREAMS
    seeds = range(first, first + STREAMS)
    results = await run_batch(tmp_path, ServerKind.NATSFLEET, nodes=nodes, seeds=seeds, calm_after_s=0)
    for seed, result in results.items():
        assert result.number is not None, "\n".join((f"seed {seed}: {result.failure}", *result.history))
