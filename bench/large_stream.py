"""Measures the memory use and restart time of a stream with millions of small messages on many subjects.

    python -m bench.large_stream [--server ours|theirs] [--messages 10000000] [--subjects 1000000] [--size 16]

Without `--server`, both servers are measured. Each is filled, restarted after SIGKILL, and restarted after a clean
shutdown. Restart time runs from exec until stream info reports all messages. The info latency is a median.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from bench.comparison.rounds import run_generator
from bench.hostile import MEGABYTE, resident_bytes
from bench.kit.api_client import ApiClient
from bench.kit.prerequisites import find_nats_server, load_generator, our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec

INFO = "STREAM.INFO.BENCH"
_FILL_SECONDS_MAX = 900.0
_READY_SECONDS_MAX = 300.0
# Polling interval.
_PAUSE_SECONDS = 0.02
_INFO_SAMPLES = 9
HEADER = f"{'server':<8}{'':<14}{'rate / start':>12}{'info':>10}{'memory':>12}{'per message':>14}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The contents of the stream."""

    messages: int
    subjects: int
    size: int


def wait_complete(server: Server, messages: int, begin: float) -> float:
    """Wait until stream info reports all messages, and return the seconds since `begin`."""
    with ApiClient(server.load_port) as requests:
        while requests.request(INFO).get("state", {}).get("messages") != messages:
            if time.monotonic() - begin > _READY_SECONDS_MAX:
                raise server.failure(f"stream did not recover {messages} messages within {_READY_SECONDS_MAX:.0f} s")
            time.sleep(_PAUSE_SECONDS)
    return time.monotonic() - begin


def info_seconds(server: Server) -> float:
    """Return the median latency of stream info."""
    seconds = []
    with ApiClient(server.load_port) as requests:
        for _ in range(_INFO_SAMPLES):
            begin = time.monotonic()
            requests.request(INFO)
            seconds.append(time.monotonic() - begin)
    return statistics.median(seconds)


def fill(server: Server, load: Load) -> float:
    """Fill the stream and return the rate in messages per second."""
    command = [str(load_generator()), "store", "--in-flight", "1000", "--warmup", "0", "--addr", server.address]
    command += ["--messages", str(load.messages), "--subjects", str(load.subjects), "--size", str(load.size)]
    return float(run_generator(command, _FILL_SECONDS_MAX)["per_second"])


def kill(server: Server) -> None:
    """Send SIGKILL to all server processes."""
    for pid in server.processes():
        os.kill(pid, signal.SIGKILL)


def measure(label: str, command: tuple[str, ...], load: Load, directory: Path) -> None:
    """Fill a server and restart it twice, printing a line after each step."""
    launch, storage = (
        LaunchSpec(label=label, command=command, directory=directory),
        StorageSpec(directory=directory, sync="default"),
    )
    with Server(launch, "tcp", storage=storage) as server:
        baseline = resident_bytes(server)
        rate = fill(server, load)
        print(format_line(label, "filled", f"{rate:.0f}/s", server, load, baseline), flush=True)
        kill(server)
    for end in ("kill", "stop"):
        begin = time.monotonic()
        with Server(launch, "tcp", storage=storage) as server:
            ready = wait_complete(server, load.messages, begin)
            print(format_line(label, f"after {end}", f"{ready:.2f} s", server, load, baseline), flush=True)


def format_line(label: str, phase: str, result: str, server: Server, load: Load, baseline: int) -> str:
    """Format the server's current metrics. `baseline` is its memory use without the stream."""
    memory = resident_bytes(server) - baseline
    info = f"{info_seconds(server) * 1e3:.1f} ms"
    per_message = f"{memory / load.messages:.0f} bytes"
    return f"{label:<8}{phase:<14}{result:>12}{info:>10}{memory // MEGABYTE:>8} MiB{per_message:>14}"


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["ours", "theirs"])
    parser.add_argument("--messages", type=int, default=10_000_000)
    parser.add_argument("--subjects", type=int, default=1_000_000)
    parser.add_argument("--size", type=int, default=16)
    options = parser.parse_args()
    # Exit cleanly on SIGTERM, so that the server is stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    load = Load(messages=options.messages, subjects=options.subjects, size=options.size)
    commands = {"ours": our_command(), "theirs": (str(find_nats_server()),)}
    print(HEADER)
    for label, command in commands.items():
        if options.server in (None, label):
            with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
                measure(label, command, load, Path(directory))


if __name__ == "__main__":
    main()
