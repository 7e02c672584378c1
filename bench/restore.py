"""Measures `natsfleet restore` beside `nats stream restore` on nats-server.

    python -m bench.restore [--mib 512] [--size 128 4096] [--rounds 3]

Each server gets the same number of messages, half of whose bytes are random, and its own tool backs them up. A round
restores that backup onto an empty store. The CPU time is that of the server and the tool together. The table has medians.
"""

from __future__ import annotations

import argparse
import os
import resource
import shlex
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import trio

from bench.kit.api_client import ApiClient
from bench.kit.markdown import format_table
from bench.kit.prerequisites import find_nats_cli, find_nats_server, our_command
from bench.kit.process_table import cpu_seconds
from bench.kit.servers import LaunchSpec, Server, StorageSpec
from natsfleet.shared.client.client import connect
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.settings import ConnectionSettings

_WINDOW_BYTES = 1 << 20
_SUBJECTS = 1000


class Side(NamedTuple):
    """A server, and the commands of its tool without the backup's directory and the server's address."""

    launch: LaunchSpec
    back_up: Sequence[str]
    restore: Sequence[str]


class Cost(NamedTuple):
    seconds: float
    tool_cpu_seconds: float
    server_cpu_seconds: float

    @property
    def cpu_seconds(self) -> float:
        return self.tool_cpu_seconds + self.server_cpu_seconds


async def publish(server: Server, count: int, size: int) -> None:
    async with connect(ConnectionSettings(url=server.address, timeout="120s")) as client:
        js, window = JetStream(client, side="server"), max(_WINDOW_BYTES // size, 1)
        for number in range(1, count + 1):
            subject, payload = f"s.{number % _SUBJECTS}", os.urandom(size // 2).ljust(size)
            if number % window and number < count:
                client.publish(subject, payload)
            else:
                await js.request(subject, payload)


def run_tool(command: Sequence[str], backup: Path, server: Server) -> Cost:
    def tool_cpu_seconds() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    pids = server.processes()
    begin, tool_before, server_before = time.monotonic(), tool_cpu_seconds(), cpu_seconds(pids)
    done = subprocess.run([*command, backup, "--server", server.address], capture_output=True, text=True, check=False)
    if done.returncode:
        raise server.failure(f"{shlex.join(command)} has failed: {done.stderr[-500:]}")
    return Cost(time.monotonic() - begin, tool_cpu_seconds() - tool_before, cpu_seconds(pids) - server_before)


def check_count(server: Server, count: int) -> None:
    with ApiClient(server.load_port) as client:
        if (found := client.request("STREAM.INFO.S")["state"]["messages"]) != count:
            raise server.failure(f"the stream has {found} of {count} messages")


def measure(side: Side, *, count: int, size: int, rounds: int) -> Cost:
    directory, costs = side.launch.directory, []
    storage, backup = StorageSpec(directory=directory / "store", sync="default"), directory / "backup"
    with Server(side.launch, "tcp", storage=storage) as server:
        with ApiClient(server.load_port) as client:
            client.request_until_accepted("STREAM.CREATE.S", '{"name": "S", "subjects": ["s.*"]}')
        trio.run(publish, server, count, size)
        run_tool(side.back_up, backup, server)
    for _ in range(rounds):
        shutil.rmtree(storage.directory)
        os.sync()
        with Server(side.launch, "tcp", storage=storage) as server:
            costs.append(run_tool(side.restore, backup, server))
            check_count(server, count)
    for path in (storage.directory, backup):
        shutil.rmtree(path)
    return Cost(*map(statistics.median, zip(*costs, strict=True)))


def format_cost(cost: Cost) -> str:
    return f"{cost.seconds:.1f} s; CPU {cost.server_cpu_seconds:.1f} s + {cost.tool_cpu_seconds:.1f} s"


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=512, help="the size of all payloads")
    parser.add_argument("--size", type=int, nargs="+", default=[128, 4096], help="bytes in a payload")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--ours", type=shlex.split, help="the command that starts natsfleet")
    options = parser.parse_args()
    # Exit cleanly on SIGTERM, so that the server is stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    ours, cli, rows = tuple(options.ours or our_command()), [str(find_nats_cli()), "--no-context", "stream"], []
    with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as name:
        sides = (
            Side(
                LaunchSpec(label="ours", command=ours, directory=Path(name)), [ours[0], "backup"], [ours[0], "restore"]
            ),
            Side(
                LaunchSpec(label="theirs", command=(str(find_nats_server()),), directory=Path(name)),
                [*cli, "backup", "--no-progress", "S"],
                [*cli, "restore", "--no-progress"],
            ),
        )
        for size in options.size:
            count = (options.mib << 20) // size
            our, their = (measure(side, count=count, size=size, rounds=options.rounds) for side in sides)
            ratios = (f"{our.seconds / their.seconds:.2f}x", f"{our.cpu_seconds / their.cpu_seconds:.2f}x")
            rows.append([f"{count:,} of {size:,} B", format_cost(our), format_cost(their), *ratios])
    print(format_table(["Messages", "natsfleet (server + tool)", "nats-server (server + tool)", "Time", "CPU"], rows))


if __name__ == "__main__":
    main()
