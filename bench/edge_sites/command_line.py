"""Measures a hub whose edge sites send events through its rolling restart, and through an outage of half of them.

    python -m bench.edge_sites [--sites 1000] [--real 20] [--server ours]

The exit status is 1 if natsfleet loses, doubles or holds back a message, or if a site's interest or idle traffic grows
with the number of sites.
"""

from __future__ import annotations

import argparse
import signal
import traceback
from typing import Final

import trio

from bench.edge_sites.phases import Plan, measure
from bench.edge_sites.results import Results, find_growth, format_figures, format_phases
from bench.jetstream.entry_point import build_parser, launches, positive
from bench.kit.markdown import SERVER_NAMES
from tests.kit.servers import ServerKind

KINDS: Final = {"ours": ServerKind.NATSFLEET, "theirs": ServerKind.NATS_SERVER}
FAULTS_SHOWN: Final = 10


def _build_parser() -> argparse.ArgumentParser:
    parser = build_parser(__doc__)
    parser.add_argument("--sites", type=positive, default=1000, help="a tenth of them is enrolled and measured first")
    parser.add_argument("--real", type=positive, default=20, help="how many of the sites are natsfleet nodes")
    for name, default, text in (
        ("interval", 2, "between two events of a site"),
        ("idle", 60, "of each idle phase; pings and heartbeats repeat after 60"),
        ("steady", 30, "of events before the restart"),
        ("outage", 60, "of the outage; both sides notice it within 40"),
        ("timeout", 180, "for the copies to become complete after a phase"),
    ):
        parser.add_argument(f"--{name}", type=positive, default=default, help=f"seconds {text} (default: {default})")
    return parser


def main() -> int:
    """Run the benchmark, print the results and return the exit status."""
    parser = _build_parser()
    options = parser.parse_args()
    if options.real >= options.sites:
        parser.error("--sites must be more than --real")
    plan = Plan(
        sites=options.sites,
        few=max(options.sites // 10, options.real),
        real=options.real,
        interval_s=options.interval,
        idle_s=options.idle,
        steady_s=options.steady,
        outage_s=options.outage,
        timeout_s=options.timeout,
    )
    runs: dict[str, Results] = {}
    with launches(options.server) as servers:
        # trio unwinds its tasks, which stop the servers, only for SIGINT. An exit from a handler leaves them running.
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
        for launch in servers:
            results = runs[launch.label] = Results()
            (folder := launch.directory / launch.label).mkdir()
            try:
                trio.run(measure, KINDS[launch.label], folder, plan, results)
                results.faults += find_growth(*results.footprints)
            except Exception:
                traceback.print_exc()
                results.faults.append("the run has failed")
    print(format_phases(runs), format_figures(runs), sep="\n\n")
    for label, results in runs.items():
        for fault in results.faults[:FAULTS_SHOWN]:
            print(f"\n{SERVER_NAMES[label]}: {fault}")
    return int("ours" in runs and bool(runs["ours"].faults))
