"""Measures tiered storage on SeaweedFS, which runs on this machine. It needs Go, and `weed` from `make tools`.

    python -m bench.tiers
    python -m bench.tiers --only growth --small-gib 0.25 --large-gib 1 --local-gib 0.125

growth:   memory, restart time and the time to replace a node at two sizes of a stream with three replicas, and a
          replay of the large one through kills of its leader and of SeaweedFS, in which every byte is compared
rates:    publishes and cold replays with one replica, with a tier and without one
requests: the requests to the object store for a stream that takes 1 MB/s

At the default sizes, the temporary directory must be on a disk with 30 GB free.
"""

from __future__ import annotations

import argparse
import sys
from typing import Final

from bench.jetstream.deployment import FAILURES
from bench.kit.prerequisites import MissingPrerequisiteError, build_go_client, our_command
from bench.tiers.growth import measure_growth
from bench.tiers.nodes import GIB, Site, running_site
from bench.tiers.rates import measure_rates
from bench.tiers.requests import measure_requests

PARTS: Final = ("growth", "rates", "requests")
MESSAGE_BYTES_MIN: Final = 8
"""A payload begins with its sequence."""
MESSAGE_BYTES_MAX: Final = 1 << 20


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.tiers", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=PARTS, default=PARTS, help="the parts to run")
    add("--message-bytes", type=int, default=1024, help="the size of a payload (default: %(default)s)")
    add("--rounds", type=int, default=3, help="of each rate, and of the replacement (default: %(default)s)")
    add("--small-gib", type=float, default=2, help="growth: the first size (default: %(default)s)")
    add("--large-gib", type=float, default=20, help="growth: the second size (default: %(default)s)")
    add("--local-gib", type=float, default=1, help="growth: the stream's keep_local (default: %(default)s)")
    add("--kills", type=int, default=3, help="growth: of the leader, and of SeaweedFS (default: %(default)s)")
    add("--round-gib", type=float, default=1, help="rates: the payloads of one round (default: %(default)s)")
    add("--delay-ms", type=float, default=30, help="rates: added to each request to a tier (default: %(default)s)")
    add("--steady-seconds", type=int, default=300, help="requests: how long to count (default: %(default)s)")
    options = parser.parse_args()
    if not MESSAGE_BYTES_MIN <= options.message_bytes <= MESSAGE_BYTES_MAX:
        parser.error(f"--message-bytes must be from {MESSAGE_BYTES_MIN} to {MESSAGE_BYTES_MAX}")
    if not 0 <= options.local_gib < options.small_gib < options.large_gib:
        parser.error("--local-gib, --small-gib and --large-gib must increase in this order")
    if min(options.rounds, options.round_gib, options.steady_seconds) <= 0:
        parser.error("--rounds, --round-gib and --steady-seconds must be positive")
    return options


def _measure(part: str, site: Site, options: argparse.Namespace) -> str:
    message_bytes = options.message_bytes
    if part == "rates":
        part_bytes = int(options.round_gib * GIB)
        return measure_rates(site, part_bytes=part_bytes, message_bytes=message_bytes, rounds=options.rounds)
    if part == "requests":
        return measure_requests(site, seconds=options.steady_seconds, message_bytes=message_bytes)
    return measure_growth(
        site,
        small_bytes=int(options.small_gib * GIB),
        large_bytes=int(options.large_gib * GIB),
        local_bytes=int(options.local_gib * GIB),
        message_bytes=message_bytes,
        rounds=options.rounds,
        kills=options.kills,
    )


def main() -> int:
    """Run the benchmark and print its tables. Return 1 if a message was wrong or a step has failed."""
    options = _parse_arguments()
    try:
        command = our_command()
        build_go_client()
        for part in options.only:
            # Each part has an empty object store, so that their sizes do not add up on the disk.
            with running_site(command, delay_ms=options.delay_ms) as site:
                print(_measure(part, site, options), end="\n\n", flush=True)
    except (MissingPrerequisiteError, *FAILURES) as error:
        print(f"bench.tiers: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
