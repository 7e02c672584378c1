"""The command line: `python -m tests.differential.topologies [--first SEED] [--count N] [--shrink] [SEED_OR_FILE...]`."""

from __future__ import annotations

import argparse
import asyncio
import sys
import traceback
from collections import Counter
from pathlib import Path

import msgspec

from tests.differential.topologies.comparison import compare, shrink
from tests.differential.topologies.generation import generate
from tests.differential.topologies.model import Topology

SHOWN_MAX = 4


async def check(case: str, totals: Counter[str], *, should_shrink: bool) -> None:
    topology = generate(int(case)) if case.isdigit() else msgspec.json.decode(Path(case).read_bytes(), type=Topology)
    result = await compare(topology)
    totals.update({f"accepted: {each.reason}" for each in result.differences if each.reason})
    totals.update({"messages and replies": result.events, "different": int(bool(result.faults))})
    if faults := result.faults:
        if should_shrink:
            topology = await shrink(topology, faults[0])
            faults = (await compare(topology)).faults or faults
        text = msgspec.json.encode(topology).decode()
        print(f"{case}: {len(faults)} differences", *faults[:SHOWN_MAX], text, sep="\n  ", flush=True)


async def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.differential.topologies")
    parser.add_argument("cases", nargs="*", metavar="SEED_OR_FILE", help="these instead of a range of seeds")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=100, help="the number of seeds")
    parser.add_argument("--jobs", type=int, default=6, help="topologies that run at once")
    parser.add_argument("--shrink", action="store_true", help="reduce each topology that differs")
    options = parser.parse_args()
    cases = iter(options.cases or map(str, range(options.first, options.first + options.count)))
    totals = Counter({"topologies": 0, "different": 0, "failed to run": 0})

    async def work() -> None:
        for case in cases:
            totals["topologies"] += 1
            try:
                await check(case, totals, should_shrink=options.shrink)
            except Exception:
                totals["failed to run"] += 1
                print(f"{case}: failed to run\n{traceback.format_exc()}", file=sys.stderr, flush=True)

    await asyncio.gather(*(work() for _ in range(options.jobs)))
    print(*(f"{count} {what}" for what, count in totals.items()), sep="\n")
    return int(bool(totals["different"] or totals["failed to run"]))


sys.exit(asyncio.run(main()))
