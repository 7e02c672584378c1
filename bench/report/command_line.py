"""Runs the benchmarks of docs/performance.md, and rewrites its summary, its tables and the README's chart.

    python -m bench.report [--results DIRECTORY]

The run takes more than an hour and needs root, Chromium, Go, FUSE's headers, `make tools wheel` and a machine with no
other load. The page is written only once all benchmarks have succeeded. A second run with the same build does only what
the first one left undone; delete the directory of results to measure everything again.
"""

from __future__ import annotations

import argparse
import hashlib
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import msgspec

from bench.comparison.history import current_commit
from bench.kit.prerequisites import REPOSITORY, our_command
from bench.report import chart, page, summary
from bench.report.figures import Result

PAGE = REPOSITORY / "docs" / "performance.md"
CHART = REPOSITORY / "docs" / "performance.svg"
ROUND_SECONDS = "0.5"
SLOW_DISK = "bench/slow-disk"


def fingerprint_build() -> str:
    """Return a hash of the server's Python code and its engine."""
    our_command()  # replaces a test build of the engine
    digest = hashlib.sha256()
    for path in sorted(path for pattern in ("*.py", "*.so") for path in (REPOSITORY / "services").rglob(pattern)):
        digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def read_results(directory: Path) -> dict[str, Result]:
    """Return the cases that earlier runs have measured, without those in which natsfleet failed."""
    files = sorted(directory.glob("cases-*.json"))
    results = (result for file in files for result in msgspec.json.decode(file.read_bytes(), type=list[Result]))
    return {result.case: result for result in results if not result.ours.errors}


def measure_cases(cases: Sequence[str], directory: Path) -> dict[str, Result]:
    """Run the cases that have no result yet, and return all results."""
    done = read_results(directory)
    if missing := [case for case in cases if case not in done]:
        file = directory / f"cases-{len(list(directory.glob('cases-*.json'))):03}.json"
        options = ["--seconds", ROUND_SECONDS, "--json", str(file), *(f"--case={case}" for case in missing)]
        # The exit status is also 1 if only nats-server failed, which the page marks.
        subprocess.run([sys.executable, REPOSITORY / "bench" / "compare", *options], check=False)
    return read_results(directory)


def read_output(command: str, directory: Path) -> str | None:
    """Return the output of a command of the page, and run it first if necessary. Return None if it fails."""
    file = directory / f"{hashlib.sha256(command.encode()).hexdigest()[:16]}.md"
    if not file.exists():
        print(f"\n{command}", flush=True)
        arguments = [sys.executable if word == "python" else word for word in shlex.split(command)]
        done = subprocess.run(arguments, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True, check=False)
        print(done.stdout, end="", flush=True)
        if done.returncode != 0:
            return None
        file.write_text(done.stdout)
    return file.read_text()


def main() -> int:
    """Run the command and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--results", type=Path, default=REPOSITORY / "bench" / "results", metavar="DIRECTORY")
    options = parser.parse_args()
    if subprocess.run([SLOW_DISK, "true"], cwd=REPOSITORY, check=False).returncode != 0:
        print(f"Nothing was measured, because the page needs {SLOW_DISK}, which has failed.", file=sys.stderr)
        return 1
    directory = options.results / fingerprint_build()
    directory.mkdir(parents=True, exist_ok=True)
    commit = current_commit()  # now, because the tree can change during the run
    cases, commands = page.list_cases(PAGE.read_text()), page.list_commands(PAGE.read_text())
    results = measure_cases(cases, directory)
    outputs = {command: output for command in commands if (output := read_output(command, directory)) is not None}
    if failed := [name for name in (*cases, *commands) if name not in results and name not in outputs]:
        print("The page is unchanged, because these benchmarks failed:", *failed, sep="\n  ", file=sys.stderr)
        return 1
    CHART.write_text(chart.draw(results))
    PAGE.write_text(summary.fill(page.fill_tables(page.fill_blocks(PAGE.read_text(), outputs), results.get), commit))
    return 0
