"""Compares the rate of pull consumers that are ordered by key with that of a plain one, on the same stream.

    python -m bench.key_order [--messages 1000000] [--keys 10000] [--bytes 128] [--rounds 3]

One client pipelines its pull requests and acknowledges every message. In the last case, one more key has a third of
the stream, and its first message is never acknowledged.
"""

from __future__ import annotations

import argparse
import json
import random
import re
import socket
import statistics
import tempfile
import time
from pathlib import Path
from typing import Final, NamedTuple

from bench.comparison.topologies import HOST
from bench.kit.api_client import ApiClient
from bench.kit.markdown import format_table
from bench.kit.prerequisites import our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec
from bench.stream_workers import thread_seconds

BATCH: Final = 500
BATCHES_IN_FLIGHT: Final = 4
FILL_MESSAGES: Final = 5000
STUCK: Final = b"stuck"
_ACK_SUBJECT: Final = re.compile(rb"\nHMSG \w+\.\d+ 1 (\S+)")
_PULL: Final = b"PUB $JS.API.CONSUMER.MSG.NEXT.%s.C inbox %d\r\n%d\r\n"


class Case(NamedTuple):
    """A consumer. It is a plain one if `key` is empty."""

    name: str
    stream: str
    key: str


class Result(NamedTuple):
    """The messages per second, and the server's CPU time for each."""

    rate: float
    cpu_ns: float


CASES: Final = (
    Case("plain", "EVEN", ""),
    Case("subject", "EVEN", "subject"),
    Case("tokens", "EVEN", "tokens:2"),
    Case("header", "EVEN", "header:Key"),
    Case("subject, one key stuck", "STUCK", "subject"),
)


def connect(server: Server) -> socket.socket:
    """Return a connection that subscribes to `inbox`."""
    connection = socket.create_connection((HOST, server.load_port), timeout=60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(b'CONNECT {"verbose":false,"headers":true}\r\nSUB inbox 1\r\n')
    return connection


def fill(server: Server, stream: str, keys: list[bytes], payload_bytes: int) -> None:
    """Create a stream with a message for each of `keys`, in random order."""

    def encode(key: bytes) -> bytes:
        header = b"NATS/1.0\r\nKey: %s\r\n\r\n" % key
        line = b"HPUB %s.%s %d %d\r\n" % (stream.encode(), key, len(header), len(header) + payload_bytes)
        return line + header + b"x" * payload_bytes + b"\r\n"

    keys = random.Random(1).sample(keys, len(keys))
    with ApiClient(server.load_port) as client, connect(server) as connection:
        client.request_until_accepted(
            f"STREAM.CREATE.{stream}", json.dumps({"name": stream, "subjects": [f"{stream}.*"]})
        )
        for start in range(0, len(keys), FILL_MESSAGES):
            connection.sendall(b"".join(map(encode, keys[start : start + FILL_MESSAGES])))
            while client.request(f"STREAM.INFO.{stream}")["state"]["messages"] <= start:
                pass
        while client.request(f"STREAM.INFO.{stream}")["state"]["messages"] < len(keys):
            pass


def consume(connection: socket.socket, stream: str, messages: int) -> None:
    """Pull and acknowledge this many messages of the keys that are not stuck."""
    pull, rest = _PULL % (stream.encode(), len(str(BATCH)), BATCH), b""
    received = requested = 0
    while received < messages:
        while requested <= received + (BATCHES_IN_FLIGHT - 1) * BATCH:
            connection.sendall(pull)
            requested += BATCH
        if not (data := connection.recv(1 << 20)):
            raise ConnectionError("the server closed the connection")
        lines, separator, partial = (rest + data).rpartition(b"\n")
        subjects, rest = _ACK_SUBJECT.findall(lines), separator + partial
        if subjects:
            connection.sendall(b"PUB " + b" 0\r\n\r\nPUB ".join(subjects) + b" 0\r\n\r\n")
        received += len(subjects)


def measure(server: Server, case: Case, messages: int) -> Result:
    """Read the stream with a new consumer."""
    metadata = {"natsfleet.order.key": case.key} if case.key else {}
    config = {"durable_name": "C", "ack_policy": "explicit", "max_ack_pending": 10_000, "metadata": metadata}
    with ApiClient(server.load_port) as client, connect(server) as connection:
        request = json.dumps({"stream_name": case.stream, "config": config})
        client.request_until_accepted(f"CONSUMER.CREATE.{case.stream}.C", request)
        before_s, begin = sum(thread_seconds(server).values()), time.monotonic()
        consume(connection, case.stream, messages)
        seconds, used_s = time.monotonic() - begin, sum(thread_seconds(server).values()) - before_s
        client.request_until_accepted(f"CONSUMER.DELETE.{case.stream}.C")
    return Result(rate=messages / seconds, cpu_ns=used_s / messages * 1e9)


def main() -> None:
    """Run the benchmark and print the medians."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("messages", 1_000_000), ("keys", 10_000), ("bytes", 128), ("rounds", 3)):
        parser.add_argument(f"--{name}", type=int, default=default)
    arguments = parser.parse_args()
    keys = [b"%d" % (number % arguments.keys) for number in range(arguments.messages)]
    with tempfile.TemporaryDirectory() as folder:
        launch = LaunchSpec(label="ours", command=our_command(), directory=Path(folder))
        with Server(launch, "tcp", storage=StorageSpec(directory=Path(folder), sync="default")) as server:
            fill(server, "EVEN", keys, arguments.bytes)
            fill(server, "STUCK", keys + [STUCK] * (len(keys) // 2), arguments.bytes)
            rounds = [[measure(server, case, len(keys)) for case in CASES] for _ in range(arguments.rounds)]
    rows = []
    for index, case in enumerate(CASES):
        rate = statistics.median(results[index].rate for results in rounds)
        ratio = statistics.median(results[index].rate / results[0].rate for results in rounds)
        cpu_ns = statistics.median(results[index].cpu_ns for results in rounds)
        rows.append([case.name, f"{rate:,.0f}", f"{ratio:.2f}x", f"{cpu_ns:,.0f} ns"])
    print(format_table(["Key", "Messages a second", "Ratio to plain", "Server CPU per message"], rows))


if __name__ == "__main__":
    main()
