"""Prints the rates of publishes and gets over HTTP, as ratios to a plain Starlette application on the same server.

`plain` is what `pip install starlette uvicorn nats-py` gives, which is h11 on asyncio. `tuned` is the same application
with httptools and uvloop, which the HTTP API uses. The CPU time is that of the HTTP process alone.
"""

from __future__ import annotations

import argparse
import itertools
import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from bench.http_api.load import repeat
from bench.kit.process_table import cpu_seconds
from tests.kit.eventually import eventually_blocking
from tests.kit.http_api import LISTENER, ApiClient
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, start_server

TOKEN = "secret"
CONFIG = f'{LISTENER}jetstream {{ store_dir: "$FOLDER" }}\nauthorization {{ token: {TOKEN} }}\n'
BASELINES = {"plain": ("h11", "asyncio"), "tuned": ("httptools", "uvloop")}
SIZES = (128, 64 << 10)
CONNECTIONS = (1, 64)
STREAM_BYTES = 256 << 20
WARM_UP_S = 0.05


class Target(NamedTuple):
    port: int
    pid: int


class Sample(NamedTuple):
    per_second: float
    cpu_us: float


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def run_baseline(server: Server, parser: str, loop: str) -> Iterator[Target]:
    [port] = free_ports(1)
    command = [sys.executable, "-m", "uvicorn", "bench.http_api.plain_app:app", "--port", str(port)]
    command += ["--http", parser, "--loop", loop, "--no-access-log", "--log-level", "warning"]
    environment = os.environ | {"NATS_URL": f"nats://{TOKEN}@127.0.0.1:{server.client_port}"}
    with subprocess.Popen(command, env=environment) as process:
        try:
            eventually_blocking(lambda: is_listening(port))
            yield Target(port, process.pid)
        finally:
            process.kill()


def build_request(operation: str, size: int) -> bytes:
    fields = f"HTTP/1.1\r\nHost: localhost\r\nAccept: */*\r\nAuthorization: Bearer {TOKEN}\r\n"
    if operation == "get":
        return f"GET /v1/kv/bench/{size} {fields}\r\n".encode()
    return f"POST /v1/subjects/BENCH.a {fields}Content-Length: {size}\r\n\r\n".encode() + os.urandom(size)


def measure(target: Target, request: bytes, *, connections: int, seconds: float) -> Sample:
    repeat(target.port, request, connections=connections, seconds=WARM_UP_S)
    cpu_before_s = cpu_seconds([target.pid])
    started_s = time.monotonic()
    count = repeat(target.port, request, connections=connections, seconds=seconds)
    return Sample(count / (time.monotonic() - started_s), (cpu_seconds([target.pid]) - cpu_before_s) / count * 1e6)


def compare(targets: dict[str, Target], *, rounds: int, seconds: float) -> None:
    print("| Operation | Bytes | Connections | Requests/s | × plain | × tuned | CPU µs: ours | plain | tuned |")
    print("|---" * 9 + "|")
    for operation, size, connections in itertools.product(("publish", "get"), SIZES, CONNECTIONS):
        request = build_request(operation, size)
        samples: dict[str, list[Sample]] = {name: [] for name in targets}
        for _ in range(rounds):
            for name, target in targets.items():
                samples[name].append(measure(target, request, connections=connections, seconds=seconds))
        rates = {name: statistics.median(each.per_second for each in taken) for name, taken in samples.items()}
        cells = [operation, str(size), str(connections), f"{rates['ours']:,.0f}"]
        cells += [f"{rates['ours'] / rates[name]:.2f}" for name in BASELINES]
        cells += [f"{statistics.median(each.cpu_us for each in taken):.0f}" for taken in samples.values()]
        print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.http_api", description=__doc__)
    parser.add_argument("--seconds", type=float, default=2, help="the length of one measurement")
    parser.add_argument("--rounds", type=int, default=3, help="how often the three servers take turns")
    parser.add_argument(
        "--storage", choices=("file", "memory"), default="file", help="with file, each ack waits for fsync"
    )
    arguments = parser.parse_args()
    with ExitStack() as stack:
        server = start_server(ServerKind.NATSFLEET, config=CONFIG)
        stack.callback(server.stop)
        with ApiClient(server, "", headers={"Authorization": f"Bearer {TOKEN}"}) as api:
            api.create_stream("BENCH", storage=arguments.storage, max_bytes=STREAM_BYTES)
            api.create_bucket("bench", storage=arguments.storage)
            for size in SIZES:
                api.put(f"kv/bench/{size}", content=os.urandom(size)).raise_for_status()
        targets = {"ours": Target(server.port("http_api"), server.role_pid("nf-http"))}
        for name, (http_parser, loop) in BASELINES.items():
            targets[name] = stack.enter_context(run_baseline(server, http_parser, loop))
        try:
            compare(targets, rounds=arguments.rounds, seconds=arguments.seconds)
        except RuntimeError:
            print(server.log_text(), file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
