"""Checks that no late request and no wrong clock removes a message: python -m tests.faults.history --faults 500"""

import argparse
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor

from tests.faults.history.checker import MARGIN_S
from tests.faults.history.jobs import run_job
from tests.faults.history.records import FaultKind
from tests.faults.history.runs import Run


def main() -> int:
    kinds = [kind.value for kind in FaultKind]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=500, help="the number of faults in all jobs together")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first job; the next jobs count up from it")
    parser.add_argument("--jobs", type=int, default=1, help="the number of clusters that run at the same time")
    parser.add_argument("--kinds", nargs="+", choices=kinds, default=kinds, help="the kinds of fault")
    parser.add_argument("--margin", type=float, default=MARGIN_S, help="the seconds beyond the holding limit")
    arguments = parser.parse_args()
    chosen, jobs = [FaultKind(kind) for kind in arguments.kinds], arguments.jobs
    runs = [
        Run(arguments.seed + job, len(range(job, arguments.faults, jobs)), chosen, arguments.margin)
        for job in range(jobs)
    ]
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn")) as pool:
        return 0 if all(list(pool.map(run_job, runs))) else 1


if __name__ == "__main__":
    sys.exit(main())
