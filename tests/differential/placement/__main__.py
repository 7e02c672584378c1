"""Compare natsfleet with nats-server on generated cluster operations. Exits with 1 on a difference or a failed check."""

from __future__ import annotations

import argparse
import io
import multiprocessing
import sys
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path

import trio

from tests.differential.jetstream.targets import TMPFS
from tests.differential.placement.accepted import accepted_reason
from tests.differential.placement.batch import Result, run_batch
from tests.kit.servers import ServerKind

BATCH = 25
SIDES = (ServerKind.NATSFLEET, ServerKind.NATS_SERVER)


def _run_side(kind: ServerKind, seeds: range) -> dict[int, Result]:
    """Batches alternate between three and five nodes."""
    nodes = (3, 5)[seeds[0] // BATCH % 2]
    with (
        tempfile.TemporaryDirectory(dir=TMPFS if TMPFS.is_dir() else None) as directory,
        redirect_stdout(io.StringIO()) as logs,
    ):
        results = trio.run(partial(run_batch, Path(directory), kind, nodes=nodes, seeds=seeds))
    if kind is ServerKind.NATSFLEET and any(result.failure for result in results.values()):
        print(logs.getvalue(), flush=True)
    return results


def _compare(seed: int, ours: Result, theirs: Result, counts: Counter[str]) -> bool:
    """Count the findings of a run, and return whether it has passed."""
    findings = [f"natsfleet fails a check: {ours.failure}"] if ours.failure else []
    if theirs.failure:
        counts["runs in which nats-server fails a check"] += 1
        print(f"seed {seed}: nats-server fails a check: {theirs.failure[:200]}")
    for one, other in zip(ours.outcomes, theirs.outcomes, strict=False):
        if one.situation is None or one.situation != other.situation:
            counts["steps that were not compared"] += 1
        elif one.code == other.code:
            counts[f"equal responses with {'a node' if one.situation.down else 'no node'} down"] += 1
        elif reason := accepted_reason(one.situation, ours=one.code, theirs=other.code):
            counts[f"accepted: {reason}"] += 1
        else:
            findings.append(f"natsfleet responds {one.code} and nats-server {other.code} in {one.situation}")
    counts["runs that end with the same update in force"] += ours.number is not None and ours.number == theirs.number
    if findings:
        print(*(f"seed {seed}: {finding}" for finding in findings), *ours.history, sep="\n", flush=True)
    return not findings


def main() -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.differential.placement", description=__doc__)
    parser.add_argument("--first", type=int, default=0, metavar="SEED", help=f"a multiple of {BATCH} (default: 0)")
    parser.add_argument("--count", type=int, default=2 * BATCH, help="number of runs (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=4, help="clusters at a time (default: %(default)s)")
    options = parser.parse_args()
    seeds = range(options.first, options.first + options.count)
    batches = [seeds[at : at + BATCH] for at in range(0, len(seeds), BATCH)]
    counts, failed = Counter[str](), 0
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        for sides in [[pool.submit(_run_side, kind, batch) for kind in SIDES] for batch in batches]:
            ours, theirs = (side.result() for side in sides)
            failed += sum(not _compare(seed, ours[seed], theirs[seed], counts) for seed in ours)
    print(*(f"{count:6} {what}" for what, count in sorted(counts.items())), sep="\n")
    print(f"{len(seeds) - failed} runs passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
