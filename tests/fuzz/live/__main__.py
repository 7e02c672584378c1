"""The command line: `python -m tests.fuzz.live [--seed S] [--inputs N | --seconds T]`. It needs root."""

from __future__ import annotations

import argparse
import math
import random
import shlex
import sys
import tempfile
import time
from collections import Counter

from tests.fuzz.live.run import Finding, Plan, Result, run
from tests.fuzz.live.setups import SETUPS, Setup
from tests.kit.network_namespaces import private_network

DESCRIPTION_LINES_MAX = 60


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.live", description=sys.modules[__package__].__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="default: a random one")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--inputs", type=int, default=200_000, help="at least this many, shared by the setups")
    length.add_argument("--seconds", type=float, help="at least this long, shared by the setups")
    parser.add_argument("--setup", choices=[setup.name for setup in SETUPS], help="default: each in turn")
    parser.add_argument("--kind", default="", help="only the kinds of input whose name contains this")
    parser.add_argument("--round", type=int, default=0, help="the first round, to repeat a finding")
    parser.add_argument("--strict", action="store_true", help="fail on any wait of 1 s; needs a quiet machine")
    parser.add_argument("--keep-going", action="store_true", help="continue after a finding")
    return parser.parse_args()


def report_finding(finding: Finding, setup: Setup, plan: Plan) -> None:
    with tempfile.NamedTemporaryFile("w", prefix="natsfleet-finding-", suffix=".txt", delete=False) as file:
        print(finding.description, file=file)
        for batch in finding.batches:
            print(f"\nRound {batch.round}, {batch.kind}:", *batch.inputs, sep="\n", file=file)
    print("\nFINDING:", *finding.description.splitlines()[:DESCRIPTION_LINES_MAX], sep="\n  ")
    print(f"The last inputs are in {file.name}. To send them again, the latest first:")
    for number, kind in dict.fromkeys((batch.round, batch.kind) for batch in reversed(finding.batches)):
        flags = f"--seed {plan.seed} --setup {setup.name} --round {number} --kind {shlex.quote(kind)} --inputs 1"
        print(f"  python -m tests.fuzz.live {flags}")


def report_setup(result: Result, setup: Setup) -> None:
    print(
        f"{setup.name}: {result.sent.total()} inputs, {result.subscriptions} subscriptions, {result.reloads} reloads, "
        f"{result.server_cpu_s:.0f} s of server CPU, {result.waits.count} operations of the bystander",
        f"longest wait: {result.waits.longest}",
        *([f"busiest wait: {result.waits.busiest}"] if result.waits.busiest.seconds else []),
        sep="\n  ",
        flush=True,
    )


def report_totals(results: list[Result]) -> None:
    sent, answered, seconds = Counter[str](), Counter[str](), Counter[str]()
    for result in results:
        sent.update(result.sent)
        answered.update(result.answered)
        seconds.update(result.seconds)
    print(f"\n{'kind':<28}{'inputs':>8}{'answered':>10}{'seconds':>9}")
    for kind in sorted(sent, key=str.lower):
        print(f"{kind:<28}{sent[kind]:>8}{answered[kind]:>10}{seconds[kind]:>9.1f}")
    print(f"{'total':<28}{sent.total():>8}{answered.total():>10}{seconds.total():>9.1f}")


def main() -> int:
    arguments = parse_arguments()
    setups = [setup for setup in SETUPS if arguments.setup in (None, setup.name)]
    plan = Plan(
        seed=arguments.seed,
        inputs=math.inf if arguments.seconds else arguments.inputs / len(setups),
        seconds=arguments.seconds / len(setups) if arguments.seconds else math.inf,
        first_round=arguments.round,
        only_kind=arguments.kind,
        is_strict=arguments.strict,
        keeps_going=arguments.keep_going,
    )
    print(f"seed {plan.seed}", flush=True)
    results = []
    # Inputs can carry URLs that the node dials. In this namespace, nothing can leave the loopback interface.
    with private_network():
        for setup in setups:
            results.append(result := run(setup, plan))
            report_setup(result, setup)
            for finding in result.findings:
                report_finding(finding, setup, plan)
    report_totals(results)
    findings = sum(len(result.findings) for result in results)
    print(f"{findings} findings; the fuzzer used {time.process_time():.0f} s of CPU")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
