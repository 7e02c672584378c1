"""Measures the memory use, restart time and lookups of a stream with millions of small messages on many subjects.

    python -m bench.large_stream [--server ours|theirs] [--messages 10000000] [--subjects 1000000] [--size 16]

Without `--server`, both servers are measured. Each is filled, restarted after SIGKILL, and restarted after a clean
shutdown. Restart time runs from exec until stream info reports all messages. The info latency is a median.

Before each kind of lookup, the server is restarted and its store is evicted from the page cache ("cold"). The same
lookups are then repeated ("warm"). Gets by sequence and by time are medians over random messages. "One subject" is the
time to create a consumer for one subject from the middle of the stream, and to pull up to 100 messages. Another client
meanwhile publishes to another stream, and its longest wait is reported.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from bench.comparison.rounds import run_generator
from bench.hostile import MEGABYTE, resident_bytes
from bench.jetstream.disk import evict
from bench.kit.api_client import API_PREFIX, ApiClient
from bench.kit.markdown import SERVER_NAMES, format_columns
from bench.kit.prerequisites import find_nats_server, load_generator, our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec

INFO = "STREAM.INFO.BENCH"
GET = "STREAM.MSG.GET.BENCH"
_FILL_SECONDS_MAX = 900.0
_READY_SECONDS_MAX = 300.0
# Polling interval.
_PAUSE_SECONDS = 0.02
_PROBE_PAUSE_SECONDS = 0.002
_INFO_SAMPLES = 9
_GET_SAMPLES = 100
_PULLED_MAX = 100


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


def median_get_seconds(client: ApiClient, requests: list[str]) -> float:
    """Return the median latency of these message gets."""
    seconds = []
    for body in requests:
        begin = time.monotonic()
        client.request_until_accepted(GET, body, attempt_s=_READY_SECONDS_MAX)
        seconds.append(time.monotonic() - begin)
    return statistics.median(seconds)


def filtered_read_seconds(client: ApiClient, subject: str, first_seq: int) -> float:
    """Return how long it takes to create a consumer of one subject and to pull its first messages."""
    begin, name = time.monotonic(), f"filtered-{time.monotonic_ns()}"
    config = {"name": name, "filter_subject": subject, "ack_policy": "none"}
    start = {"deliver_policy": "by_start_sequence", "opt_start_seq": first_seq}
    body = json.dumps({"stream_name": "BENCH", "config": config | start})
    created = client.request_until_accepted(f"CONSUMER.CREATE.BENCH.{name}", body, attempt_s=_READY_SECONDS_MAX)
    missing = min(created["num_pending"], _PULLED_MAX)
    client.send(f"{API_PREFIX}CONSUMER.MSG.NEXT.BENCH.{name}", str(missing))
    while missing > 0:
        if time.monotonic() - begin > _READY_SECONDS_MAX:
            raise TimeoutError(f"the consumer did not deliver its last {missing} messages")
        missing -= len(client.receive(1.0))
    return time.monotonic() - begin


def longest_publish_seconds(server: Server, is_done: threading.Event) -> float:
    """Publish to another stream until `is_done` is set, and return the longest wait for an ack."""
    longest = 0.0
    with ApiClient(server.load_port, timeout_s=_READY_SECONDS_MAX) as client:
        while not is_done.wait(_PROBE_PAUSE_SECONDS):
            begin = time.monotonic()
            client.send("OTHER", "")
            while not client.receive(_READY_SECONDS_MAX):
                pass
            longest = max(longest, time.monotonic() - begin)
    return longest


def measure_lookups(server: Server, load: Load, directory: Path) -> dict[str, str]:
    """Return the latency of each kind of lookup, cold and then warm."""
    seqs = random.Random(1).choices(range(1, load.messages + 1), k=_GET_SAMPLES)
    with ApiClient(server.load_port, timeout_s=_READY_SECONDS_MAX) as client:
        state = client.request(INFO)["state"]
        subject = client.request(GET, '{"seq":1}')["message"]["subject"]
    first, last = (datetime.fromisoformat(state[key]) for key in ("first_ts", "last_ts"))
    by_seq = [json.dumps({"seq": seq}) for seq in seqs]
    by_time = [json.dumps({"start_time": (first + (last - first) * (seq / load.messages)).isoformat()}) for seq in seqs]

    def by_subject(client: ApiClient) -> str:
        client.request_until_accepted("STREAM.CREATE.OTHER", '{"name":"OTHER","storage":"memory"}')
        is_done = threading.Event()
        with ThreadPoolExecutor() as pool:
            longest = pool.submit(longest_publish_seconds, server, is_done)
            try:
                seconds = filtered_read_seconds(client, subject, load.messages // 2)
            finally:
                is_done.set()
        return f"{seconds * 1e3:,.0f} ms; {longest.result() * 1e3:.1f} ms"

    lookups: dict[str, Callable[[ApiClient], str]] = {
        "Get by sequence": lambda client: f"{median_get_seconds(client, by_seq) * 1e3:.2f} ms",
        "Get by time": lambda client: f"{median_get_seconds(client, by_time) * 1e3:.2f} ms",
        "One subject; longest wait of another stream": by_subject,
    }
    cells = {}
    for name, lookup in lookups.items():
        # A server's own cache would otherwise keep what the previous lookups have read.
        server.stop()
        server.start(_READY_SECONDS_MAX)
        wait_complete(server, load.messages, time.monotonic())
        evict(directory)
        with ApiClient(server.load_port, timeout_s=_READY_SECONDS_MAX) as client:
            for phase in ("cold", "warm"):
                cells[f"{name}, {phase}"] = lookup(client)
    return cells


def fill(server: Server, load: Load) -> float:
    """Fill the stream and return the rate in messages per second."""
    command = [str(load_generator()), "store", "--in-flight", "20000", "--warmup", "0", "--addr", server.address]
    command += ["--messages", str(load.messages), "--subjects", str(load.subjects), "--size", str(load.size)]
    return float(run_generator(command, _FILL_SECONDS_MAX)["per_second"])


def measure(label: str, command: tuple[str, ...], load: Load, directory: Path) -> dict[str, str]:
    """Fill a server and restart it twice. Memory is what the stream adds to the empty server."""
    launch, storage = (
        LaunchSpec(label=label, command=command, directory=directory),
        StorageSpec(directory=directory, sync="default"),
    )
    with Server(launch, "tcp", storage=storage) as server:
        baseline = resident_bytes(server)

        def memory() -> str:
            return f"{(resident_bytes(server) - baseline) // MEGABYTE:,} MiB"

        cells = {"Messages stored a second": f"{fill(server, load):,.0f}", "Memory right after filling": memory()}
        for ending, end in (("SIGKILL", server.kill), ("a clean stop", server.stop)):
            end()
            begin = time.monotonic()
            server.start(_READY_SECONDS_MAX)
            cells[f"Restart after {ending}"] = f"{wait_complete(server, load.messages, begin):.2f} s"
            cells[f"Memory after {ending}"] = memory()
        cells["Stream info"] = f"{info_seconds(server) * 1e3:.1f} ms"
        return cells | measure_lookups(server, load, directory)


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
    columns = {}
    for label, command in commands.items():
        if options.server in (None, label):
            with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
                columns[SERVER_NAMES[label]] = measure(label, command, load, Path(directory))
    print(format_columns(f"{load.messages:,} messages", columns))


if __name__ == "__main__":
    main()
