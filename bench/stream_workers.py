"""Measures the CPU time of each thread while 16 streams store messages and deliver each to one consumer.

    python -m bench.stream_workers [--messages 4000000] [--bytes 128] [--workers 1 4]

The thread with the most CPU time per message limits the rate on a machine with enough cores.
"""

from __future__ import annotations

import argparse
import json
import socket
import tempfile
import threading
import time
from pathlib import Path

from bench.comparison.topologies import HOST
from bench.kit.api_client import ApiClient
from bench.kit.markdown import format_columns
from bench.kit.prerequisites import our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec

STREAMS = [f"S{number}" for number in range(16)]
RUN_MESSAGES = 100
"""Each stream's publisher sends this many at a time."""
BATCHES_IN_FLIGHT = 16
_BATCH_MESSAGES = RUN_MESSAGES * len(STREAMS)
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


def pass_messages(server: Server, batches: int, payload_bytes: int) -> None:
    """Publish to all streams, and return once each message is acknowledged and delivered."""
    line = b"PUB %s ack %d\r\n%s\r\n"
    batch = b"".join(line % (name.encode(), payload_bytes, b"x" * payload_bytes) * RUN_MESSAGES for name in STREAMS)
    window = threading.Semaphore(BATCHES_IN_FLIGHT)
    with socket.create_connection((HOST, server.load_port), timeout=60) as connection:
        connection.sendall(b'CONNECT {"verbose":false}\r\nSUB ack 1\r\nSUB deliver 2\r\n')

        def publish() -> None:
            for _ in range(batches):
                window.acquire()
                connection.sendall(batch)

        threading.Thread(target=publish, daemon=True).start()
        received = done = 0
        while done < batches:
            # Of all that arrives, only the first line of a message has this letter.
            received += connection.recv(1 << 20).count(b"G")
            while received >= 2 * _BATCH_MESSAGES * (done + 1):
                done += 1
                window.release()


def measure(workers: int, messages: int, payload_bytes: int) -> dict[str, str]:
    """Return the rate, and the CPU time per message of the busiest threads."""
    with tempfile.TemporaryDirectory() as folder:
        launch = LaunchSpec(label="ours", command=our_command(), directory=Path(folder))
        storage, config = (
            StorageSpec(directory=Path(folder), sync="default"),
            f"fleet {{ stream_workers: {workers} }}\n",
        )
        with Server(launch, "tcp", storage=storage, config=config) as server:
            with ApiClient(server.load_port) as client:
                for name in STREAMS:
                    client.request_until_accepted(f"STREAM.CREATE.{name}", json.dumps({"name": name}))
                    consumer = {"durable_name": "C", "ack_policy": "none", "deliver_subject": "deliver"}
                    client.request_until_accepted(
                        f"CONSUMER.CREATE.{name}.C", json.dumps({"stream_name": name, "config": consumer})
                    )
            batches, before, begin = messages // _BATCH_MESSAGES, thread_seconds(server), time.monotonic()
            pass_messages(server, batches, payload_bytes)
            seconds, count = time.monotonic() - begin, batches * _BATCH_MESSAGES
            used = {name: total - before.get(name, 0) for name, total in thread_seconds(server).items()}
    cells = {
        "Messages a second": f"{count / seconds:,.0f}",
        "All threads": f"{sum(used.values()) / count * 1e9:.0f} ns",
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
    arguments = parser.parse_args()
    columns = {
        f"`stream_workers: {workers}`": measure(workers, arguments.messages, arguments.bytes)
        for workers in arguments.workers
    }
    print(format_columns("Figure", columns))


if __name__ == "__main__":
    main()
