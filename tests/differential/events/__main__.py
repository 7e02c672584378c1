"""Compare what waiting clients see of events on natsfleet and nats-server. Exits with 1 on a difference."""

from __future__ import annotations

import argparse
import io
import multiprocessing
import sys
import textwrap
import time
import traceback
from collections import Counter, defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stdout
from functools import partial

import trio

from tests.differential.events.cases import CASES, TOPOLOGIES, Case, Event
from tests.differential.events.comparison import REFERENCE_RUNS, compare
from tests.differential.events.verdicts import Finding, Verdict
from tests.kit.samples import draw_share


def _run(case: Case, *, reference_runs: int, is_verbose: bool) -> list[Finding]:
    """Return no findings if the case has failed to run."""
    start = time.monotonic()
    try:
        with redirect_stdout(io.StringIO()) as logs:
            findings = trio.run(partial(compare, case, reference_runs=reference_runs))
    except Exception:
        print(f"{case}: failed to run\n{logs.getvalue()}\n{traceback.format_exc()}", file=sys.stderr, flush=True)
        return []
    different = sum(each.verdict is Verdict.DIFFERENT for each in findings)
    lines = [f"{case}: {different} of {len(findings)} clients differ ({time.monotonic() - start:.0f} s)"]
    if is_verbose:
        lines += [
            f"  {each.state}: {each.verdict.value}\n{textwrap.indent(each.contrast, '    ')}" for each in findings
        ]
    print("\n".join(lines), flush=True)
    return findings


def _print_summary(findings: list[Finding]) -> None:
    groups: defaultdict[str, defaultdict[Case, list[str]]] = defaultdict(lambda: defaultdict(list))
    for each in findings:
        if each.verdict is Verdict.DIFFERENT:
            groups[each.contrast][each.case].append(each.state)
    for contrast, cases in sorted(groups.items()):
        print(f"\n{contrast}", *(f"  {case}: {', '.join(states)}" for case, states in cases.items()), sep="\n")
    counts = Counter(": ".join(filter(None, (each.verdict.value, each.reason))) for each in findings)
    counts["for which nats-server's runs disagree"] = sum(len(set(each.theirs)) > 1 for each in findings)
    print("\nClients:", *(f"{count:6} {what}" for what, count in sorted(counts.items())), sep="\n")


def main() -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.differential.events", description=__doc__)
    events = [event.value for event in Event]
    parser.add_argument("--topology", nargs="+", choices=TOPOLOGIES, default=TOPOLOGIES, help="default: all")
    parser.add_argument("--event", nargs="+", choices=events, default=events, help="default: all")
    parser.add_argument("--jobs", type=int, default=4, help="cases at a time (default: %(default)s)")
    parser.add_argument(
        "--reference-runs",
        type=int,
        default=REFERENCE_RUNS,
        help="how often nats-server may run a case that differs (default: %(default)s)",
    )
    parser.add_argument("--share", type=int, default=100, metavar="PERCENT", help="run this share of the cases")
    parser.add_argument("--verbose", action="store_true", help="print every transcript")
    options = parser.parse_args()
    cases = [case for case in CASES if case.topology.name in options.topology and case.event.value in options.event]
    if not cases:
        parser.error("these events do not occur in these topologies")
    drawn = draw_share([str(case) for case in cases], options.share)
    cases = [case for case in cases if str(case) in drawn]
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        results = list(
            pool.map(partial(_run, reference_runs=options.reference_runs, is_verbose=options.verbose), cases)
        )
    _print_summary([each for findings in results for each in findings])
    different = sum(any(each.verdict is Verdict.DIFFERENT for each in findings) for findings in results)
    failed = results.count([])
    print(f"{len(cases) - different - failed} cases agree, {different} differ, {failed} failed to run")
    return int(bool(different or failed))


if __name__ == "__main__":
    sys.exit(main())
