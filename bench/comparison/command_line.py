"""The `bench/compare` command: runs cases, prints results and optionally records them."""

from __future__ import annotations

import argparse
import json
import shlex
import signal
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from bench.comparison import ceiling, history, table
from bench.comparison.cases import Case, all_cases, select
from bench.comparison.results import failed, relate_to_fdatasync, relate_to_write_rate
from bench.comparison.rounds import FULL, QUICK, Comparison, RoundFailedError, Schedule
from bench.jetstream import disk
from bench.jetstream.comparison import WorkloadComparison
from bench.jetstream.entry_point import positive
from bench.kit import prerequisites
from bench.kit.certificate import CertificateFiles, write_certificate
from bench.kit.servers import LaunchSpec

DESCRIPTION = """Run the same load against natsfleet and nats-server. Ratios are ours / theirs, using medians.
The exit status is 1 if a round failed or lost messages, and 2 if a prerequisite is missing."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    options = _parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        cases = select(ceiling.CASES if options.ceiling and not options.case else options.case, all_cases())
        if options.list:
            print("\n".join(case.name for case in cases))
            return 0
        with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
            if options.ceiling:
                return _print_ceiling(options, cases, Path(directory))
            return _compare(options, cases, Path(directory))
    except (prerequisites.MissingPrerequisiteError, LookupError) as error:
        print(f"bench/compare: {error}", file=sys.stderr)
        return 2
    except RoundFailedError as failure:
        print(f"bench/compare: {failure}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="bench/compare", description=DESCRIPTION)
    parser.add_argument(
        "--case", action="append", default=[], metavar="NAME", help="a case, or a pattern such as 'pub-*'"
    )
    parser.add_argument("--list", action="store_true", help="list the case names and exit")
    parser.add_argument("--quick", action="store_true", help=f"{QUICK.rounds} short rounds instead of {FULL.rounds}")
    parser.add_argument("--rounds", type=positive, metavar="N", help="rounds per server")
    parser.add_argument("--seconds", type=float, metavar="S", help="measured time of one round")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results to FILE")
    parser.add_argument("--record", action="store_true", help="append the run to bench/history.ndjson")
    parser.add_argument("--ours", metavar="CMD", help="command that starts natsfleet; nats-server flags are appended")
    parser.add_argument(
        "--theirs", metavar="CMD", help="command that starts the baseline server (default: nats-server)"
    )
    parser.add_argument("--relaxed", action="store_true", help="give natsfleet the default guarantees of nats-server")
    parser.add_argument("--round-trip", type=float, default=0.0, metavar="MS", help="delay between a cluster's nodes")
    parser.add_argument("--ceiling", action="store_true", help="measure the generator against its own sink instead")
    return parser


def _build_schedule(options: argparse.Namespace) -> Schedule:
    schedule = QUICK if options.quick else FULL
    return Schedule(
        rounds=options.rounds or schedule.rounds,
        seconds=options.seconds or schedule.seconds,
        warmup=schedule.warmup,
    )


def _prepare(options: argparse.Namespace, cases: Sequence[Case], directory: Path) -> tuple[Comparison, str]:
    """Set up the comparison and return it with the nats-server version."""
    if options.theirs:
        theirs, version = tuple(shlex.split(options.theirs)), options.theirs
    else:
        binary = prerequisites.find_nats_server()
        theirs, version = (str(binary),), prerequisites.nats_server_version(binary)
    ours = tuple(shlex.split(options.ours)) if options.ours else prerequisites.our_command()
    if any(case.kind == "cli" for case in cases):
        prerequisites.find_nats_cli()
    if any(case.kind == "go" for case in cases):
        prerequisites.build_go_client()
    certificate = _certificate(directory) if any(case.transport == "tls" for case in cases) else None
    launch = partial(LaunchSpec, directory=directory, certificate=certificate, round_trip_ms=options.round_trip)
    comparison = Comparison(
        generator=prerequisites.load_generator(),
        ours=launch(label="ours", command=ours, is_relaxed=options.relaxed),
        theirs=launch(label="theirs", command=theirs),
        schedule=_build_schedule(options),
    )
    return comparison, version


def _certificate(directory: Path) -> CertificateFiles:
    try:
        return write_certificate(directory)
    except ImportError as error:
        raise prerequisites.MissingPrerequisiteError(
            f"the TLS cases need the Python package `cryptography` in {sys.executable}; `make build` installs it"
        ) from error


def _compare(options: argparse.Namespace, cases: Sequence[Case], directory: Path) -> int:
    comparison, version = _prepare(options, cases, directory)
    machine = history.machine_info()
    schedule = comparison.schedule
    print(f"ours: {shlex.join(comparison.ours.command)}")
    print(f"theirs: nats-server {version}; {machine['cpu']}, {machine['cores']} cores")
    print(f"{schedule.rounds} rounds of {schedule.seconds} s each, medians; ratios are ours / theirs\n\n{table.HEADER}")
    rows: list[dict[str, Any]] = []
    with WorkloadComparison(comparison) as workloads:
        for case in cases:
            row = workloads.run(case) if case.workload else comparison.run(case)
            if case.disk_limit == "latency":
                row["disk"] = relate_to_fdatasync(case, row, disk.fdatasync_seconds(directory) * 1e6)
            elif case.disk_limit == "rate":
                row["disk"] = relate_to_write_rate(row, disk.synced_bytes_per_second(directory))
            rows.append(row)
            print("\n".join([table.format_row(row), *table.format_errors(row)]), flush=True)
            if options.json:
                # Write after every case, so that an interrupted run leaves partial results.
                options.json.write_text(json.dumps(rows, indent=1) + "\n")
    if options.record:
        line = history.build_entry(
            rows,
            commit=history.current_commit(),
            date=history.current_date(),
            machine=machine,
            nats_server=version,
            rounds=schedule.rounds,
        )
        history.append(history.HISTORY, line)
    return 1 if any(map(failed, rows)) else 0


def _print_ceiling(options: argparse.Namespace, cases: Sequence[Case], directory: Path) -> int:
    comparison = Comparison(
        generator=prerequisites.load_generator(),
        ours=LaunchSpec(label="ours", command=(), directory=directory),
        theirs=LaunchSpec(label="theirs", command=(), directory=directory),
        schedule=_build_schedule(options),
    )
    print(ceiling.HEADER)
    for case in cases:
        rounds = [ceiling.measure(comparison, case) for _ in range(comparison.schedule.rounds)]
        print(ceiling.format_line(case, rounds), flush=True)
    return 0
