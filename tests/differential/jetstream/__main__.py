"""Compare JetStream in natsfleet with nats-server on generated or saved sequences. Exits with 1 on a difference."""

from __future__ import annotations

import argparse
import multiprocessing
import random
import sys
import time
import zlib
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from tests.differential import tiering
from tests.differential.jetstream.generation import AREA_WEIGHTS, generate
from tests.differential.jetstream.lockstep import CAREFUL, Pair, running_pair
from tests.differential.jetstream.operations import decode
from tests.differential.jetstream.survey import Survey
from tests.kit.servers import ServerKind


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.differential.jetstream", description=__doc__)
    add = parser.add_argument
    add("--seed", type=int, default=0)
    add("--count", type=int, default=200, help="number of sequences (default: 200)")
    add("--seconds", type=float, default=float("inf"), help="start no sequence after this time")
    add("--jobs", type=int, default=1, help="divide the count among processes with consecutive seeds")
    add("--nodes", type=int, choices=[1, 3], default=1)
    add("--focus", nargs="+", choices=list(AREA_WEIGHTS), default=list(AREA_WEIGHTS), help="areas to generate")
    add("--survey", action="store_true", help="group all differences instead of stopping at the first")
    add("--self-check", action="store_true", help="compare nats-server with itself")
    add("--no-shrink", action="store_true", help="report sequences as generated")
    add("--ignore", action="append", default=[], metavar="REGEX", help="skip differences with a matching signature")
    add("--save", type=Path, metavar="DIRECTORY", help="write each finding to a sequence file")
    add("--replay", type=Path, nargs="+", metavar="FILE", help="run sequence files instead of generating")
    return parser.parse_args()


def _replay(pair: Pair, paths: list[Path]) -> bool:
    agrees = True
    for path in paths:
        differences = pair.run(decode(path.read_text()), CAREFUL)
        verdicts = [f"accepted as {one.accepted_as}" if one.accepted_as else "DIFFERS" for one in differences]
        print(f"{', '.join(verdicts) or 'agrees'} {path}", *differences, sep="\n", flush=True)
        agrees &= all(one.accepted_as for one in differences)
    return agrees


def _explore(pair: Pair, options: argparse.Namespace) -> bool:
    survey = Survey(pair, shrinks=not options.no_shrink)
    series = {area: generate(area, seed=options.seed, nodes=options.nodes) for area in options.focus}
    areas = random.Random(options.seed).choices(list(series), [AREA_WEIGHTS[area] for area in series], k=options.count)
    start, count = time.monotonic(), 0
    for area in areas:
        count += 1
        for finding in survey.check(next(series[area])):
            name = f"{area}-{zlib.crc32(finding.difference.signature.encode()):08x}.n{options.nodes}.jsonl"
            print(f"# {name}\n{finding}", flush=True)
            if options.save:
                options.save.mkdir(parents=True, exist_ok=True)
                (options.save / name).write_text(str(finding))
        if (survey.confirmed and not options.survey) or time.monotonic() - start > options.seconds:
            break
    elapsed_s = time.monotonic() - start
    for kind, signatures in {
        "accepted": survey.accepted,
        "confirmed": survey.confirmed,
        "unstable": survey.unstable,
    }.items():
        for signature, occurrences in signatures.most_common():
            print(f"{kind} {occurrences:4} {signature}")
    print(
        f"{count} sequences in {elapsed_s:.1f} s ({count / elapsed_s:.1f}/s), seed {options.seed}: "
        f"{len(survey.confirmed)} distinct differences, {survey.unstable.total()} unstable, "
        f"{survey.accepted.total()} ended at an accepted difference"
    )
    return not survey.confirmed and not any(signature.startswith("server failure") for signature in survey.unstable)


def _run_job(options: argparse.Namespace) -> bool:
    candidate = ServerKind.NATS_SERVER if options.self_check else ServerKind.NATSFLEET
    with running_pair(candidate, nodes=options.nodes, ignored=options.ignore) as pair:
        if options.replay:
            return _replay(pair, options.replay)
        agrees = _explore(pair, options)
        if options.self_check or not tiering.is_on():
            return agrees
        reads = pair.count_tier_reads()
        print(f"{reads} chunks were read from the tier")
        return agrees and reads > 0


def main() -> int:
    """Run the command and return its exit code."""
    options = _parse_arguments()
    if options.jobs == 1 or options.replay:
        return 0 if _run_job(options) else 1
    shares = [
        {"seed": options.seed + job, "count": (options.count + job) // options.jobs} for job in range(options.jobs)
    ]
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        results = list(pool.map(_run_job, [argparse.Namespace(**vars(options) | share) for share in shares]))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
