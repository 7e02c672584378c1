"""Run the official clients' test suites against a server, one test at a time, and count passes per stage.

    python -m tests.interop.client_suites --nats-c BUILD_DIR --nats-py CHECKOUT [--server real] [--stages 1,2,3,4,5]

Each test runs in its own network and PID namespaces, with a `nats-server` shim first on PATH that starts the server
under test. The stages are defined in `suites/stages.py`. `--derive` regenerates the test lists.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from tests.interop.suites.adapters import SERVERS_LOG, NatsC, NatsPy, Suite, Verdict
from tests.interop.suites.isolation import isolated
from tests.interop.suites.shim import write_shim
from tests.interop.suites.stages import STAGES, format_list, read_list, stage_of_start, stage_of_test
from tests.kit.servers import ServerKind

LISTS_DIR = Path(__file__).parent / "suites"
TEST_TIMEOUT_S = 150.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of one test, with its output and its servers' log.

    `starts` holds the stage of each server that it started, and is only recorded with `--derive`.
    """

    test: str
    verdict: Verdict
    reason: str
    seconds: float
    output: str
    server_log: str
    starts: tuple[str, ...]


class Runner:
    """Runs a suite's tests with limited concurrency."""

    def __init__(self, suite: Suite, *, directory: Path, arguments: argparse.Namespace) -> None:
        self._suite = suite
        self._directory = directory
        self._limiter = trio.CapacityLimiter(arguments.jobs)
        self._record_starts: bool = arguments.derive
        self._server_flags: str = arguments.server_flags

    async def run(self, tests: Sequence[str]) -> list[Outcome]:
        """Run `tests`, which may contain repeats, and return their outcomes in the same order."""
        outcomes: dict[int, Outcome] = {}

        async def run_one(number: int, test: str) -> None:
            async with self._limiter:
                outcomes[number] = await self._run(number, test)
            print_progress(len(outcomes), len(tests), outcomes[number])

        async with trio.open_nursery() as nursery:
            for number, test in enumerate(tests):
                nursery.start_soon(run_one, number, test)
        return [outcomes[number] for number in range(len(tests))]

    async def _run(self, number: int, test: str) -> Outcome:
        test_dir = self._directory / str(number)
        test_dir.mkdir()
        starts, server_log = test_dir / "starts", test_dir / SERVERS_LOG
        environment = {
            **os.environ,
            **self._suite.environment(),
            "PATH": f"{self._directory}:{os.environ['PATH']}",
            "SUITE_STARTS": str(starts) if self._record_starts else "",
            "SUITE_SERVER_FLAGS": " ".join([*self._suite.log_flags(test_dir), self._server_flags]),
        }
        started = time.monotonic()
        code, output = await run_with_timeout(
            isolated(self._suite.command(test), directory=self._directory),
            directory=self._suite.prepare_work_dir(test_dir),
            environment=environment,
        )
        seconds = time.monotonic() - started
        verdict = Verdict.TIMED_OUT if code is None else self._suite.verdict(code, output)
        recorded = [json.loads(line) for line in starts.read_text().splitlines()] if starts.exists() else []
        log = server_log.read_text(errors="replace") if server_log.exists() else ""
        shutil.rmtree(test_dir, ignore_errors=True)
        return Outcome(
            test=test,
            verdict=verdict,
            reason=describe_failure(verdict, code, self._suite.reason(output)),
            seconds=seconds,
            output=output,
            server_log=log,
            starts=tuple(stage_of_start(start["arguments"], start["config"]) for start in recorded),
        )


async def run_with_timeout(
    command: list[str], *, directory: Path, environment: dict[str, str]
) -> tuple[int | None, str]:
    """Run a command and return its exit code and output. On timeout, kill it and return None as the code."""
    with tempfile.TemporaryFile() as output:
        with trio.move_on_after(TEST_TIMEOUT_S) as scope:
            process = await trio.run_process(
                command, cwd=directory, env=environment, stdin=b"", stdout=output, stderr=output, check=False
            )
        output.seek(0)
        text = output.read().decode(errors="replace")
    return (None if scope.cancelled_caught else process.returncode), text


def describe_failure(verdict: Verdict, code: int | None, reported: str) -> str:
    """Describe why a test did not pass, from its exit status and its own report."""
    if verdict in (Verdict.PASSED, Verdict.SKIPPED):
        return ""
    if code is not None and code < 0:
        return f"killed by {signal.Signals(-code).name}; {reported}"
    return reported or ("no diagnostic output" if code is None else f"exit code {code}")


def print_progress(done: int, total: int, outcome: Outcome) -> None:
    """Print a line for every twentieth test, and for each test that did not pass."""
    if outcome.verdict is not Verdict.PASSED or done % 20 == 0 or done == total:
        print(f"{done}/{total} {outcome.verdict.value:9} {outcome.seconds:6.1f} s  {outcome.test}", flush=True)
    if outcome.reason:
        print(f"    {outcome.reason}", flush=True)


def print_table(suite: Suite, stages: dict[str, str], outcomes: Sequence[Outcome]) -> None:
    """Print the pass count for each stage."""
    print(f"\n{suite.name}: tests passed per stage")
    for stage, description in STAGES.items():
        verdicts = Counter(outcome.verdict for outcome in outcomes if stages[outcome.test] == stage)
        if not verdicts:
            continue
        passed, total = verdicts.pop(Verdict.PASSED, 0), sum(verdicts.values())
        others = "".join(f"; {count} {verdict.value}" for verdict, count in verdicts.items())
        print(f"  {stage:5} {passed:4} of {passed + total:4}  {description}{others}")


def print_counts(outcomes: Sequence[Outcome]) -> None:
    """Print the pass count of each test that did not pass every time."""
    runs = Counter(outcome.test for outcome in outcomes)
    passed = Counter(outcome.test for outcome in outcomes if outcome.verdict is Verdict.PASSED)
    for test, times in runs.items():
        if passed[test] < times:
            print(f"  {passed[test]:4} of {times:4}  {test}")


def derive_list(suite: Suite, outcomes: Sequence[Outcome]) -> None:
    """Regenerate the suite's test list from the server starts that were recorded."""
    tests = {outcome.test: stage_of_test(outcome.test, outcome.starts) for outcome in outcomes if outcome.starts}
    header = f"Tests in the {suite.name} suite that start a server, by required stage (see stages.py)"
    (LISTS_DIR / f"{suite.name}.txt").write_text(format_list(tests, header=header))
    print(f"{suite.name}: {len(tests)} of {len(outcomes)} tests start a server")


def run_suite(suite: Suite, arguments: argparse.Namespace) -> bool:
    """Run one suite and return whether it had no failures."""
    with tempfile.TemporaryDirectory(prefix="natsfleet-suite-") as directory:
        write_shim(Path(directory), ServerKind(arguments.server))
        runner = Runner(suite, directory=Path(directory), arguments=arguments)
        tests = suite.list_tests() if arguments.derive else select_tests(suite, arguments) * arguments.repeat
        outcomes = trio.run(runner.run, tests)
    if arguments.derive:
        derive_list(suite, outcomes)
    stages = read_list(LISTS_DIR / f"{suite.name}.txt")
    outcomes = [outcome for outcome in outcomes if outcome.test in stages]
    print_table(suite, stages, outcomes)
    print_counts(outcomes)
    failed = [outcome for outcome in outcomes if outcome.verdict in (Verdict.FAILED, Verdict.TIMED_OUT)]
    if arguments.logs:
        write_logs(Path(arguments.logs), suite, outcomes if arguments.all_logs else failed)
    return not failed


def select_tests(suite: Suite, arguments: argparse.Namespace) -> list[str]:
    """Return the tests selected by `--stages` and `--match`."""
    selected = arguments.stages.split(",")
    stages = read_list(LISTS_DIR / f"{suite.name}.txt")
    return [test for test, stage in stages.items() if stage in selected and re.search(arguments.match, test)]


def write_logs(directory: Path, suite: Suite, outcomes: Sequence[Outcome]) -> None:
    """Write each run's test output and server log to a separate file."""
    directory.mkdir(parents=True, exist_ok=True)
    for number, outcome in enumerate(outcomes):
        name = re.sub(r"\W+", "_", f"{suite.name}_{outcome.test}_{number}")
        head = f"{outcome.test}: {outcome.verdict.value} after {outcome.seconds:.1f} s: {outcome.reason}"
        (directory / f"{name}.log").write_text(f"{head}\n{outcome.output}\n== Server logs\n{outcome.server_log}")


def main() -> int:
    """Run the selected suites. Return 1 if any test failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nats-c", metavar="BUILD_DIR", help="a build of the C client with its tests")
    parser.add_argument("--nats-py", metavar="CHECKOUT", help="a checkout of the Python client")
    parser.add_argument("--python", default=sys.executable, help="interpreter with the Python suite's dependencies")
    parser.add_argument("--server", choices=[kind.value for kind in ServerKind], default=ServerKind.NATSFLEET.value)
    parser.add_argument(
        "--stages", default="1,2,3,4,5", help=f"comma-separated subset of {','.join(STAGES)} (default 1,2,3,4,5)"
    )
    parser.add_argument("--match", default="", help="only tests whose name matches this regular expression")
    parser.add_argument("--jobs", type=int, default=2, help="number of concurrent tests (default 2)")
    parser.add_argument("--logs", help="directory for the output and server logs of failed tests")
    parser.add_argument("--all-logs", action="store_true", help="also write logs for passing tests")
    parser.add_argument("--repeat", type=int, default=1, help="number of runs per test (default 1)")
    parser.add_argument(
        "--server-flags", default="", help="flags for every server, such as -DV for debug and trace logging"
    )
    parser.add_argument("--derive", action="store_true", help="run every test and regenerate the test lists")
    arguments = parser.parse_args()
    suites: list[Suite] = []
    if arguments.nats_c:
        suites.append(NatsC(Path(arguments.nats_c).resolve()))
    if arguments.nats_py:
        suites.append(NatsPy(Path(arguments.nats_py).resolve(), arguments.python))
    if not suites:
        parser.error("select a suite with --nats-c or --nats-py")
    passed = [run_suite(suite, arguments) for suite in suites]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
