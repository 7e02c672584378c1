"""Measures how exactly a rate limit holds, and another account's latency beside the limited publishers.

    python -m bench.rate_limits [--rate 20000] [--seconds 10] [--rounds 3]

Publishers write as fast as their sockets allow. A subscriber counts what arrives, starting with the first message, while
a second account measures the round trip of a message to itself. That is compared with idle servers, and with publishers
that keep to the same rate by themselves. Figures are medians, but the deviation is the largest of all rounds. The exit
status is 1 if one exceeds 10 %.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import select
import socket
import statistics
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from bench.comparison.topologies import HOST, build_nodes
from bench.jetstream.entry_point import launches, positive
from bench.jetstream.probe import Latencies, summarize
from bench.kit.markdown import format_table
from bench.kit.servers import LaunchSpec, Server, free_port

PAYLOAD_BYTES = 128
PROBES_PER_S = 500
DEVIATION_MAX = 0.1
_PUBLISH = b"PUB data %d\r\n%b\r\n" % (PAYLOAD_BYTES, b"x" * PAYLOAD_BYTES)
_DELIVERY_BYTES = len(_PUBLISH) + len(b" 1")
_PACE_S = 0.004
_SETTLE_S = 2.0

Load = Literal["idle", "paced", "limited"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """`publishers` has the number of them on each node."""

    name: str
    publishers: tuple[int, ...]
    is_in_bytes: bool = False


CASES = (
    Case(name="one node", publishers=(4,)),
    Case(name="one node, bytes", publishers=(4,), is_in_bytes=True),
    Case(name="three nodes, 2+2+2", publishers=(2, 2, 2)),
    Case(name="three nodes, 8+1+0", publishers=(8, 1, 0)),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """What the subscriber received, and the other account's latencies."""

    per_second: float
    latencies: Latencies


def _config(case: Case, rate: int) -> str:
    limit = f"max_bytes_per_sec: {rate * PAYLOAD_BYTES}" if case.is_in_bytes else f"max_msgs_per_sec: {rate}"
    return f"""accounts {{
      LIMITED {{ users: [{{user: limited, password: x}}], limits {{ {limit} }} }}
      PACED {{ users: [{{user: paced, password: x}}] }}
      PROBED {{ users: [{{user: probed, password: x}}] }}
    }}
    """


def _connect(port: int, user: str, subject: str = "") -> socket.socket:
    peer = socket.create_connection((HOST, port), timeout=10)
    peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    subscribe = f"SUB {subject} 1\r\n" if subject else ""
    peer.sendall(f'CONNECT {{"verbose":false,"user":"{user}","pass":"x"}}\r\n{subscribe}PING\r\n'.encode())
    received = b""
    while b"PONG\r\n" not in received:
        if not (data := peer.recv(65536)):
            raise ConnectionError(f"the server refused {user}: {received[-200:]!r}")
        received += data
    return peer


def _publish(peers: Sequence[socket.socket], load: Load, rate: int) -> None:
    """Publish until the process is ended."""
    started, sent = time.monotonic(), 0
    while load == "paced":
        time.sleep(_PACE_S)
        due = int((time.monotonic() - started) * rate) - sent
        peers[sent % len(peers)].sendall(_PUBLISH * due)
        sent += due
    block, unsent = _PUBLISH * 512, dict.fromkeys(peers, b"")
    while True:
        for peer in select.select([], peers, [])[1]:
            data = unsent[peer] or block
            unsent[peer] = data[peer.send(data) :]


def _probe(port: int, seconds: float) -> Latencies:
    with _connect(port, "probed", "echo") as peer:
        started, samples = time.monotonic(), []
        for number in range(int(seconds * PROBES_PER_S)):
            time.sleep(max(started + number / PROBES_PER_S - time.monotonic(), 0))
            sent_at, received = time.monotonic(), b""
            peer.sendall(b"PUB echo 1\r\n!\r\n")
            while b"!" not in received:
                received += peer.recv(4096)
            samples.append(time.monotonic() - sent_at)
    return summarize(samples, requests=len(samples))


def _count(subscriber: socket.socket, seconds: float) -> float:
    """Return the rate over that time from the first message."""
    received, end = len(subscriber.recv(1 << 20)), time.monotonic() + seconds
    while (left_s := end - time.monotonic()) > 0:
        if select.select([subscriber], [], [], left_s)[0]:
            received += len(subscriber.recv(1 << 20))
    return received / _DELIVERY_BYTES / seconds


def measure(launch: LaunchSpec, case: Case, load: Load, *, rate: int, seconds: float) -> Round:
    """Run one round on new servers."""
    nodes = build_nodes("three", free_port) if len(case.publishers) > 1 else (None,)
    with contextlib.ExitStack() as stack:
        ports = [
            stack.enter_context(Server(launch, "tcp", node=node, config=_config(case, rate))).load_port
            for node in nodes
        ]
        pool = stack.enter_context(multiprocessing.get_context("fork").Pool(1))
        user = "paced" if load == "paced" else "limited"
        subscriber = stack.enter_context(_connect(ports[-1], user, "data"))
        spread = [port for port, count in zip(ports, case.publishers, strict=True) for _ in range(count)]
        peers = [stack.enter_context(_connect(port, user)) for port in spread]
        time.sleep(_SETTLE_S)
        probing = pool.apply_async(_probe, (ports[0], seconds))
        if load == "idle":
            return Round(per_second=0.0, latencies=probing.get())
        publisher = multiprocessing.get_context("fork").Process(target=_publish, args=(peers, load, rate))
        publisher.start()
        stack.callback(publisher.join)
        stack.callback(publisher.kill)
        return Round(per_second=_count(subscriber, seconds), latencies=probing.get())


def main() -> int:
    """Run the command and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=positive, default=20_000, help="the limit in messages per second")
    parser.add_argument("--seconds", type=positive, default=10)
    parser.add_argument("--rounds", type=positive, default=3)
    options = parser.parse_args()
    loads: tuple[Load, ...] = ("idle", "paced", "limited")
    rows, worst = [], 0.0
    with launches("ours") as (launch,):
        for case in CASES:
            rounds: dict[Load, list[Round]] = {load: [] for load in loads}
            for load in loads * options.rounds:
                rounds[load].append(measure(launch, case, load, rate=options.rate, seconds=options.seconds))
            rates = [one.per_second for one in rounds["limited"]]
            deviation = max((rate / options.rate - 1 for rate in rates), key=abs)
            p99s = (statistics.median(one.latencies.p99_us for one in rounds[load]) for load in loads)
            cells = (f"{p99:,.0f} µs" for p99 in p99s)
            rows.append([case.name, f"{statistics.median(rates):,.0f}", f"{deviation:+.1%}", *cells])
            worst = max(worst, abs(deviation))
    print(format_table(["Publishers", "Messages a second", "Deviation", *(f"p99, {load}" for load in loads)], rows))
    return 0 if worst <= DEVIATION_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
