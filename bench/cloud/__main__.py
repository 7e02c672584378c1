"""Times everyday operations at the defaults, with nats-server's guarantees, and with both servers fsyncing.

Run it under `bench/slow-disk` for a cloud's volume. Each cell is natsfleet's and nats-server's time in milliseconds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import shlex
import statistics
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import nats

from bench.cloud.operations import Operations
from bench.comparison.cases import Sync
from bench.jetstream.entry_point import launches, positive
from bench.kit.api_client import ApiClient
from bench.kit.markdown import format_table
from bench.kit.servers import LaunchSpec, Server, ServerGroup, StorageSpec

RELAXED_METADATA = {"natsfleet.sync_interval": "1s", "natsfleet.reads": "local"}


class Setting(NamedTuple):
    """A server with its guarantees."""

    label: str
    sync: Sync = "default"
    has_relaxed_streams: bool = False


COLUMNS = {
    "At the defaults": (Setting("ours"), Setting("theirs")),
    "With nats-server's guarantees": (Setting("ours", has_relaxed_streams=True), Setting("theirs")),
    "Both fsync": (Setting("ours"), Setting("theirs", sync="always")),
}


def measure(launch: LaunchSpec, setting: Setting, *, replicas: int, count: int) -> dict[str, float]:
    """Run one round on new servers."""

    async def run(address: str) -> dict[str, float]:
        async with await nats.connect(f"nats://{address}") as client:
            metadata = RELAXED_METADATA if setting.has_relaxed_streams else {}
            return await Operations(client, replicas=replicas, metadata=metadata, count=count).run()

    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=launch.directory)))
        storage = StorageSpec(directory=directory, sync=setting.sync)
        servers = (
            Server(launch, "tcp", storage=storage)
            if replicas == 1
            else ServerGroup(launch, "tcp", topology="three", storage=storage)
        )
        stack.callback(servers.stop)
        with ApiClient(int(servers.addresses[0].rpartition(":")[2])) as api:
            api.request_until_accepted(
                "STREAM.CREATE.FIRST", f'{{"name":"FIRST","num_replicas":{replicas}}}', attempt_s=0.5
            )
        os.sync()
        return asyncio.run(run(servers.addresses[0]))


def main() -> None:
    """Print the medians of alternated rounds as a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=1)
    parser.add_argument("--round-trip", type=float, default=0.0, metavar="MS", help="delay between a cluster's nodes")
    parser.add_argument("--rounds", type=positive, default=5)
    parser.add_argument("--count", type=positive, default=240, help="messages or gets of one client in one round")
    parser.add_argument("--ours", metavar="CMD", default="", help="command that starts natsfleet")
    options = parser.parse_args()
    rounds: dict[Setting, list[dict[str, float]]] = {setting: [] for pair in COLUMNS.values() for setting in pair}
    with launches(None, ours=shlex.split(options.ours)) as both:
        by_label = {launch.label: replace(launch, round_trip_ms=options.round_trip) for launch in both}
        for setting in list(rounds) * options.rounds:
            rounds[setting].append(
                measure(by_label[setting.label], setting, replicas=options.replicas, count=options.count)
            )

    def format_cell(name: str, pair: tuple[Setting, Setting]) -> str:
        return " / ".join(f"{statistics.median(each[name] for each in rounds[setting]):.2f}" for setting in pair)

    rows = [[name, *(format_cell(name, pair) for pair in COLUMNS.values())] for name in rounds[Setting("ours")][0]]
    print(format_table([f"R{options.replicas}, ms", *COLUMNS], rows))


if __name__ == "__main__":
    main()
