"""Measures the creation time and idle cost of thousands of consumers on one stream.

    python -m bench.many_consumers [--server ours|theirs] [--consumers 10000] [--at-once 64] [--idle-seconds 10]

The stream is replicated on three local servers. Without `--server`, both implementations are measured. Memory and CPU
are summed over the three servers; 100% is one fully used core.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.api_client import ApiClient
from bench.hostile import MEGABYTE, resident_bytes
from bench.prerequisites import find_nats_server, our_command
from bench.process_table import cpu_seconds
from bench.servers import LaunchSpec, ServerGroup, StorageSpec

STREAM = "BENCH"
REPLICAS = 3
_READY_SECONDS_MAX = 60.0
_ATTEMPT_SECONDS_MAX = 6.0
# Retry interval.
_PAUSE_SECONDS = 0.1
# Time for background work to finish after creation.
_SETTLE_SECONDS = 5.0
HEADER = f"{'server':<8}{'created':>10}{'CPU':>12}{'memory':>10}{'each':>12}{'idle before':>14}{'idle after':>12}"


def create_stream(cluster: ServerGroup, consumers: int) -> None:
    """Create the stream, retrying because newly started servers may not respond yet."""
    config = json.dumps(
        {
            "name": STREAM,
            "subjects": ["bench.>"],
            "storage": "file",
            "num_replicas": REPLICAS,
            "max_consumers": consumers,
        }
    )
    begin = time.monotonic()
    response: dict[str, Any] = {}
    while "config" not in response:
        if time.monotonic() - begin > _READY_SECONDS_MAX:
            raise cluster.failure(f"could not create the stream within {_READY_SECONDS_MAX:.0f} s: {response}")
        with contextlib.suppress(TimeoutError), ApiClient(cluster.port, timeout_s=_ATTEMPT_SECONDS_MAX) as requests:
            response = requests.request(f"STREAM.CREATE.{STREAM}", config)
        time.sleep(_PAUSE_SECONDS)


def build_create_requests(count: int) -> Iterator[tuple[str, str]]:
    """Yield requests that create durable consumers with distinct filters."""
    for number in range(count):
        name = f"c{number}"
        config = {"durable_name": name, "ack_policy": "explicit", "filter_subject": f"bench.{number}"}
        yield f"CONSUMER.DURABLE.CREATE.{STREAM}.{name}", json.dumps({"stream_name": STREAM, "config": config})


def measure_idle_cpu(cluster: ServerGroup, seconds: float) -> float:
    """Return the fraction of a core that the idle servers use."""
    processes = cluster.processes()
    begin, before = time.monotonic(), cpu_seconds(processes)
    time.sleep(seconds)
    return (cpu_seconds(processes) - before) / (time.monotonic() - begin)


def measure(label: str, command: tuple[str, ...], options: argparse.Namespace, directory: Path) -> str:
    """Benchmark one implementation and return its table row."""
    launch = LaunchSpec(label=label, command=command, directory=directory)
    cluster = ServerGroup(launch, "tcp", topology="three", storage=StorageSpec(directory=directory, sync="default"))
    try:
        create_stream(cluster, options.consumers)
        with ApiClient(cluster.port) as requests:
            time.sleep(_SETTLE_SECONDS)
            idle_before = measure_idle_cpu(cluster, options.idle_seconds)
            memory, cpu_s, begin = resident_bytes(cluster), cpu_seconds(cluster.processes()), time.monotonic()
            for response in requests.request_all(build_create_requests(options.consumers), concurrency=options.at_once):
                if "config" not in response:
                    raise cluster.failure(f"failed to create a consumer: {response}")
            created_s = time.monotonic() - begin
            cpu_s = cpu_seconds(cluster.processes()) - cpu_s
            time.sleep(_SETTLE_SECONDS)
            idle_after = measure_idle_cpu(cluster, options.idle_seconds)
            memory_growth = resident_bytes(cluster) - memory
    finally:
        cluster.stop()
    return (
        f"{label:<8}{created_s:>8.1f} s{cpu_s:>10.1f} s{memory_growth / MEGABYTE:>6.0f} MiB"
        f"{memory_growth / options.consumers / 1024:>8.1f} KiB{idle_before:>14.1%}{idle_after:>12.1%}"
    )


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["ours", "theirs"])
    parser.add_argument("--consumers", type=int, default=10_000)
    parser.add_argument("--at-once", type=int, default=64, help="number of concurrent requests")
    parser.add_argument("--idle-seconds", type=float, default=10.0)
    options = parser.parse_args()
    # Exit cleanly on SIGTERM, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    print(HEADER)
    for label, command in {"ours": our_command(), "theirs": (str(find_nats_server()),)}.items():
        if options.server in (None, label):
            with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
                print(measure(label, command, options, Path(directory)), flush=True)


if __name__ == "__main__":
    main()
