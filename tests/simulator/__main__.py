"""Runs whole clusters on a virtual clock, under faults: python -m tests.simulator --seed 1 --count 100"""

from __future__ import annotations

import argparse
import functools
import hashlib
import itertools
import multiprocessing
import os
import re
import signal
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.kit.warm_starts import preload
from tests.simulator.actions import ACTIONS, check_steps, format_usage
from tests.simulator.machines import load_machines
from tests.simulator.plans import draw_script
from tests.simulator.runs import Result, run_script
from tests.simulator.scripts import Script, parse_script
from tests.simulator.shrinking import shrink
from tests.simulator.streams import Setting
from tests.simulator.tier_checks import SUMMARY
from tests.simulator.waivers import WAIVED
from tests.simulator.workload import LEFT_OUT

COMMAND = ".venv/bin/python -m tests.simulator"
ARGUMENTS = """\
  VIA           the node to which the client connects
  PEER          the node that is to lose its replica
  AVOIDED       a node that the stream's new placement excludes
  SECONDS       how long the fault lasts
  FILE_CHANGES  the number of writes and fsyncs before the power fails
  LATENCY_S     what each packet or fsync takes; one that has begun keeps it beyond the fault
  DELAY_S       the longest time by which a request to the object store is late
  PERCENT       the share of the requests to the object store that the fault hits
  FREE_BYTES    what the fault leaves of the disk's space
  OFFSET_S      the clock's error in whole seconds, which may be negative
  COUNT         the number of messages or requests
  EVENTS        the number of events that the site records
  KEY           the number of a key
  DAYS          the time that passes at once on all machines
  BYTES_PER_S   what the link carries in each direction
  QOS           1 or 2
  SEQ           a message's sequence
  VARIANT       it draws the damage, or the requests

Durations are at most 3600 seconds. The other numbers are whole and have at most nine digits."""


def parse_arguments() -> argparse.Namespace:
    actions = "\n".join(f"  {format_usage(name)}" for name in ACTIONS)
    parser = argparse.ArgumentParser(
        COMMAND,
        description=__doc__,
        epilog=f"actions of a script:\n{actions}\n  check\n\ntheir arguments:\n{ARGUMENTS}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scripts", nargs="*", metavar="SCRIPT", help="files to run in place of seeds")
    parser.add_argument("--seed", type=count_from(0), help="the first seed")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--count", type=count_from(1), help="the number of seeds")
    length.add_argument("--seconds", type=count_from(1), help="start further seeds for this long")
    parser.add_argument(
        "--sites", action="store_true", help="draw scripts in which the nodes are the hub of edge sites"
    )
    parser.add_argument(
        "--tiers",
        action="store_true",
        help="draw scripts in which the streams have a tier, whose object store has faults",
    )
    parser.add_argument(
        "--routers", type=int, choices=(1, 2), help="the routers of each node, which a seed otherwise draws"
    )
    parser.add_argument("--jobs", type=count_from(1), default=1, help="the number of runs at the same time")
    parser.add_argument("--log", action="store_true", help="print the log of all nodes for each run")
    parser.add_argument("--shrink", action="store_true", help="remove the steps that a failure does not need")
    arguments = parser.parse_args()
    if arguments.scripts and any(each is not None for each in (arguments.seed, arguments.count, arguments.seconds)):
        parser.error("a script has its own seed, so it takes no --seed, --count or --seconds")
    if arguments.scripts and arguments.sites:
        parser.error("a script names its own sites, so it takes no --sites")
    if arguments.scripts and (arguments.routers or arguments.tiers):
        parser.error("a script has its own settings, so it takes no --routers or --tiers")
    try:
        arguments.scripts = {path: read_script(path) for path in arguments.scripts}
    except ValueError as error:
        parser.error(str(error))
    return arguments


def count_from(least: int):
    def number(text: str) -> int:
        if not text.isdecimal() or not least <= int(text) < 10**18:
            raise argparse.ArgumentTypeError(f"'{text}' is not a whole number from {least} on")
        return int(text)

    return number


def read_script(path: str) -> Script:
    try:
        check_steps(script := parse_script(Path(path).read_text(encoding="utf-8-sig")))
    except (OSError, ValueError) as error:
        raise ValueError(f"{path}: {error}") from None
    return script


def run_all(scripts: Iterable[Script], *, jobs: int, until_s: float) -> Iterator[Result]:
    """Yield the results in order."""
    scripts = itertools.takewhile(lambda _: time.monotonic() < until_s, scripts)
    if jobs == 1:
        yield from map(run_script, scripts)
        return
    with multiprocessing.get_context("fork").Pool(jobs) as pool:
        running = [pool.apply_async(run_script, (script,)) for script in itertools.islice(scripts, 2 * jobs)]
        while running:
            yield running.pop(0).get()
            running += [pool.apply_async(run_script, (script,)) for script in itertools.islice(scripts, 1)]
        # Leaving the block sends SIGTERM, which a worker can miss as it begins to wait for the pool's lock.
        pool.close()
        pool.join()


def report(result: Result, *, path: str, with_log: bool, is_shrunk: bool) -> None:
    """`path` is the script's file, or empty if a seed has drawn it."""
    script, digest = result.script, hashlib.sha256(result.log.encode()).hexdigest()[:12]
    if with_log:
        print(result.log, end="")
    outcome = f"{'FAILED' if result.failures else 'passed'} after {result.virtual_s:.0f} virtual seconds"
    left_out = f", {count} step(s) left out" if (count := result.log.count(LEFT_OUT)) else ""
    waived = ", a loss was allowed" if WAIVED in result.log else ""
    counts = re.search(rf"{SUMMARY}.*", result.log)
    objects = f", {counts[0]}" if counts else ""
    print(f"{path or f'seed {script.seed}'}: {outcome}{left_out}{waived}{objects}, log {digest}", flush=True)
    if result.failures:
        drawn = f"--sites --seed {script.seed}" if script.sites else f"--seed {script.seed}"
        if Setting.TIERS in script.settings:
            drawn = f"--tiers {drawn}"
        drawn += f" --routers {2 if Setting.TWO_ROUTERS in script.settings else 1}"
        command = f"{COMMAND} {path or drawn}"
        advice = f"Repeat it with its log: {command} --log\nShorten it: {command} --shrink"
        if is_shrunk:
            advice = f"Save it in a file, and repeat it with its log: {COMMAND} FILE --log"
        print(*result.failures, f"The script:\n{script}{advice}\n", sep="\n\n")


def main() -> int:
    if os.environ.get("PYTHONHASHSEED") != "0":  # It decides the order of sets.
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    for number in (signal.SIGINT, signal.SIGTERM):  # An exception removes the files of the runs.
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    arguments = parse_arguments()
    load_machines()
    preload()
    seeds = itertools.count(1 if arguments.seed is None else arguments.seed)
    draw = functools.partial(
        draw_script, has_sites=arguments.sites, has_tiers=arguments.tiers, routers=arguments.routers
    )
    drawn = map(draw, itertools.islice(seeds, None if arguments.seconds else arguments.count or 1))
    until_s, passed, failed = time.monotonic() + (arguments.seconds or float("inf")), 0, 0
    paths = iter(arguments.scripts)
    for result in run_all(arguments.scripts.values() or drawn, jobs=arguments.jobs, until_s=until_s):
        shown = shrink(result) if result.failures and arguments.shrink else result
        report(shown, path=next(paths, ""), with_log=arguments.log, is_shrunk=arguments.shrink)
        passed, failed = passed + (not result.failures), failed + bool(result.failures)
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
