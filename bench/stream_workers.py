"""Measures the CPU time of each thread while 16 streams store messages and deliver each to one consumer.

    python -m bench.stream_workers [--messages 4000000] [--bytes 128] [--workers 1 4] [--routers 1]

Each stream has a client of its own, and the kernel spreads those over the routers. The thread with the most CPU time per
message limits the rate on a machine with enough cores.
"""

from __future__ import annotations

import argparse
import json
import socket
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.comparison.topologies import HOST
from bench.kit.api_client import ApiClient
from bench.kit.markdown import format_columns
from bench.kit.prerequisites import our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec

STREAMS = [f"S{number}" for number in range(16)]
RUN_MESSAGES = 100
"""Each stream's publisher sends this many at a time."""
RUNS_IN_FLIGHT = 16
_SHARE_MIN = 0.03
"""Threads with less of the CPU time are left out."""


def thread_seconds(server: Server) -> dict[str, float]:
    """Return the CPU time of each thread, by its process, name and ID."""
    threads = (thread for pid in server.processes() for thread in Path(f"/proc/{pid}/task").iterdir())
    return {
        f"{(thread.parents[1] / 'comm').read_text().strip()} {(thread / 'comm').read_text().strip()} {thread.name}": int(
            (thread / "schedstat").read_text().split()[0]
        )
        / 1e9
        for thread in threads
    }


def pass_messages(server: Server, stream: str, *, runs: int, payload_bytes: int) -> None:
    """Publish to a stream, and return once each message is acknowledged and delivered."""
    name = stream.encode()
    run = b"PUB %s ack.%s %d\r\n%s\r\n" % (name, name, payload_bytes, b"x" * payload_bytes) * RUN_MESSAGES
    with socket.create_connection((HOST, server.load_port), timeout=60) as connection:
        connection.sendall(b'CONNECT {"verbose":false}\r\nSUB ack.%s 1\r\nSUB deliver.%s 2\r\n' % (name, name))
        # The INFO line may have any letter.
        connection.sendall(b"PING\r\n")
        greeting = b""
        while not greeting.endswith(b"PONG\r\n"):
            greeting += receive(connection)
        sent = 0
        received = 0
        while received < 2 * RUN_MESSAGES * runs:
            allowed = min(received // (2 * RUN_MESSAGES) + RUNS_IN_FLIGHT, runs)
            connection.sendall(run * (allowed - sent))
            sent = allowed
            # Of all that arrives, only the first line of a message has this letter.
            received += receive(connection).count(b"G")


def receive(connection: socket.socket) -> bytes:
    """Return the next input, and raise ConnectionError at its end."""
    data = connection.recv(1 << 20)
    if not data:
        raise ConnectionError("the server has closed the connection")
    return data


def measure(*, workers: int, routers: int, messages: int, payload_bytes: int) -> dict[str, str]:
    """Return the rate, and the CPU time per message of the busiest threads."""
    with tempfile.TemporaryDirectory() as folder:
        launch = LaunchSpec(label="ours", command=our_command(), directory=Path(folder))
        storage = StorageSpec(directory=Path(folder), sync="default")
        config = f"fleet {{ stream_workers: {workers}, routers: {routers} }}\n"
        with Server(launch, "tcp", storage=storage, config=config) as server:
            with ApiClient(server.load_port) as client:
                for name in STREAMS:
                    client.request_until_accepted(f"STREAM.CREATE.{name}", json.dumps({"name": name}))
                    consumer = {"durable_name": "C", "ack_policy": "none", "deliver_subject": f"deliver.{name}"}
                    client.request_until_accepted(
                        f"CONSUMER.CREATE.{name}.C", json.dumps({"stream_name": name, "config": consumer})
                    )
            runs = messages // (RUN_MESSAGES * len(STREAMS))
            before = thread_seconds(server)
            begin = time.monotonic()
            with ThreadPoolExecutor(len(STREAMS)) as pool:
                clients = [
                    pool.submit(pass_messages, server, name, runs=runs, payload_bytes=payload_bytes) for name in STREAMS
                ]
                for finished in clients:
                    finished.result()
            seconds = time.monotonic() - begin
            count = runs * RUN_MESSAGES * len(STREAMS)
            used = {name: total - before.get(name, 0) for name, total in thread_seconds(server).items()}
    cells = {
        "Messages a second": f"{count / seconds:,.0f}",
        "All threads": f"{sum(used.values()) / count * 1e9:.0f} ns",
        "Share of the busiest thread": f"{max(used.values()) / sum(used.values()):.0%}",
    }
    for name in sorted(used, key=used.__getitem__, reverse=True):
        if used[name] >= _SHARE_MIN * sum(used.values()):
            process, thread, _ = name.split()
            row, cost = f"`{thread}` in `{process}`", f"{used[name] / count * 1e9:.0f} ns"
            cells[row] = f"{cells[row]}, {cost}" if row in cells else cost
    return cells


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=4_000_000)
    parser.add_argument("--bytes", type=int, default=128)
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 4])
    parser.add_argument("--routers", type=int, nargs="+", default=[1])
    arguments = parser.parse_args()
    columns = {}
    for routers in arguments.routers:
        for workers in arguments.workers:
            columns[f"`routers: {routers}`, `stream_workers: {workers}`"] = measure(
                workers=workers, routers=routers, messages=arguments.messages, payload_bytes=arguments.bytes
            )
    print(format_columns("Figure", columns))


if __name__ == "__main__":
    main()
