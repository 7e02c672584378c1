"""Measures a monitoring endpoint with thousands of connections: its response time and its effect on message latency.

    python -m bench.monitoring_load [--server ours|theirs] [--connections 5000] [--subscriptions 10]
                                    [--path '/connz?subs=1&limit=1024'] [--pause 1.0] [--rounds 30]
                                    [--streams 0] [--browser]

One connection sends 1,000 messages per second to another. Rounds with and without an HTTP poller alternate, and their
medians are compared. `--browser` also times the pages of the console in Chromium.
"""

from __future__ import annotations

import argparse
import json
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

import trio

from bench.comparison.topologies import HOST
from bench.kit.api_client import ApiClient
from bench.kit.markdown import SERVER_NAMES, format_columns
from bench.kit.prerequisites import find_nats_server, our_command
from bench.kit.servers import LaunchSpec, Server, free_port
from tests.kit.browser import browser

ROUND_SECONDS = 3.0
_GAP_SECONDS = 0.001
_PAGES = (
    *("overview", "overview", "accounts", "account&account=$G", "stream&account=$G&stream=S7"),
    *("streams", "streams&sort=bytes", "streams&search=77", "streams&offset=9950"),
    *("connections", "connections&sort=subs", "connections&search=many", "connections&offset=4950"),
)
_POLLER = """
import http.client, sys, time
host, port, path, pause, seconds = sys.argv[1], int(sys.argv[2]), sys.argv[3], float(sys.argv[4]), float(sys.argv[5])
web = http.client.HTTPConnection(host, port, timeout=30)
web.connect()
print("ready", flush=True)
sys.stdin.readline()
until = time.monotonic() + seconds
while time.monotonic() < until:
    begin = time.monotonic()
    web.request("GET", path)
    answer = web.getresponse()
    size = len(answer.read())
    assert answer.status == 200, answer.status
    print(time.monotonic() - begin, size, flush=True)
    time.sleep(max(0, min(pause, until - time.monotonic())))
"""


@dataclass(slots=True)
class Round:
    """The message latencies and HTTP response times of one round."""

    delays_s: list[float] = field(default_factory=list)
    pages_s: list[float] = field(default_factory=list)
    page_bytes: int = 0

    def delay_us(self, quantile: float) -> float:
        """Return a latency quantile in microseconds."""
        return sorted(self.delays_s)[int(len(self.delays_s) * quantile)] * 1e6


def connect(server: Server, *lines: bytes) -> socket.socket:
    """Connect, send `lines` and wait for PONG."""
    connection = socket.create_connection((HOST, server.load_port), timeout=30)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(b'CONNECT {"verbose":false,"name":"one of many"}\r\n' + b"".join(lines) + b"PING\r\n")
    seen = b""
    while not seen.endswith(b"PONG\r\n"):
        seen += connection.recv(4096)
    return connection


def measure(sender: socket.socket, receiver: socket.socket, *, seconds: float) -> list[float]:
    """Send messages at a fixed rate and return their latencies."""
    delays = []
    begin = due = time.monotonic()
    while due - begin < seconds:
        while (now := time.monotonic()) < due:
            time.sleep(due - now)
        sender.sendall(b"PUB delay 1\r\nx\r\n")
        receiver.recv(4096)
        delays.append(time.monotonic() - now)
        due = max(due + _GAP_SECONDS, time.monotonic())
    return delays


def run_round(server: Server, ends: tuple[socket.socket, socket.socket], poll_command: list[str] | None) -> Round:
    """Run one round. `poll_command` starts the HTTP poller and gets the duration appended."""
    if poll_command is None:
        return Round(delays_s=measure(*ends, seconds=ROUND_SECONDS))
    with subprocess.Popen(
        [*poll_command, str(ROUND_SECONDS)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as poller:
        assert poller.stdin is not None and poller.stdout is not None
        poller.stdout.readline()  # exclude the poller's startup
        poller.stdin.write("go\n")
        poller.stdin.flush()
        round_ = Round(delays_s=measure(*ends, seconds=ROUND_SECONDS))
        output, _ = poller.communicate(timeout=60)
    if poller.returncode:
        raise server.failure("a monitoring request failed")
    for line in output.splitlines():
        elapsed, size = line.split()
        round_.pages_s.append(float(elapsed))
        round_.page_bytes = int(size)
    return round_


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["ours", "theirs"], default="ours")
    parser.add_argument("--connections", type=int, default=5000)
    parser.add_argument("--subscriptions", type=int, default=10, help="subscriptions per connection")
    parser.add_argument("--streams", type=int, default=0, help="streams to create, each with a consumer")
    parser.add_argument("--browser", action="store_true", help="also time the pages of the console")
    parser.add_argument("--path", default="/connz?subs=1&limit=1024")
    parser.add_argument("--pause", type=float, default=1.0, help="seconds between a response and the next request")
    parser.add_argument("--rounds", type=int, default=30, help="results vary by about 10%% with fewer than 30")
    arguments = parser.parse_args()
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(arguments.connections * 2 + 500, hard), hard))
    command = our_command() if arguments.server == "ours" else (str(find_nats_server()),)
    port = free_port()
    with tempfile.TemporaryDirectory() as name:
        settings = Path(name, "server.conf")
        jetstream = f'jetstream {{ store_dir: "{name}" }}\n' if arguments.streams else ""
        settings.write_text(f'ping_interval: "1h"\n{jetstream}')  # the idle clients never send PONG
        launch = LaunchSpec(
            label=arguments.server, command=(*command, "-c", str(settings), "-m", str(port)), directory=Path(name)
        )
        with Server(launch, "tcp") as server:
            run(server, port, arguments)


def create_streams(server: Server, count: int) -> None:
    """Create streams with one consumer each."""
    with ApiClient(server.load_port) as client:
        for name in (f"S{number}" for number in range(count)):
            client.request_until_accepted(f"STREAM.CREATE.{name}", json.dumps({"name": name}))
            consumer = {"stream_name": name, "config": {"durable_name": "C", "ack_policy": "explicit"}}
            client.request_until_accepted(f"CONSUMER.CREATE.{name}.C", json.dumps(consumer))


async def time_pages(port: int) -> list[float]:
    """Return each page's milliseconds from the navigation until it is drawn, after the monitor's cache has expired."""
    times_ms = []
    with tempfile.TemporaryDirectory() as profile:
        async with browser(Path(profile)) as page:
            for query in _PAGES:
                await trio.sleep(1.5)
                await page.open(f"http://{HOST}:{port}/ui?page={query}")
                await page.wait_until("document.querySelector('section')")
                times_ms.append(await page.evaluate("performance.now()"))
    return times_ms


def run(server: Server, port: int, arguments: argparse.Namespace) -> None:
    """Connect all clients, run the rounds and print the results."""
    create_streams(server, arguments.streams)
    idle_clients = []
    for number in range(arguments.connections):
        lines = [b"SUB crowd.%d.%d %d\r\n" % (number, at, at + 1) for at in range(arguments.subscriptions)]
        idle_clients.append(connect(server, *lines))
    drawn_ms = trio.run(time_pages, port) if arguments.browser else []
    ends = connect(server), connect(server, b"SUB delay 1\r\n")
    poll_command = [sys.executable, "-c", _POLLER, HOST, str(port), arguments.path, str(arguments.pause)]
    run_round(server, ends, poll_command)  # warm-up
    baseline, polled = [], []
    for _ in range(arguments.rounds):
        baseline.append(run_round(server, ends, None))
        polled.append(run_round(server, ends, poll_command))
    pages_ms = sorted(elapsed * 1e3 for result in polled for elapsed in result.pages_s)
    cells = {
        "Connections; subscriptions": f"{len(idle_clients):,}; {len(idle_clients) * arguments.subscriptions:,}",
        "Size of the response": f"{polled[0].page_bytes:,} bytes",
        "Response time: median; longest": f"{statistics.median(pages_ms):.0f} ms; {pages_ms[-1]:.0f} ms",
    }
    if drawn_ms:
        cells["Time to draw a page: shortest; longest"] = f"{min(drawn_ms):.0f} ms; {max(drawn_ms):.0f} ms"
    for quantile in (0.5, 0.99):
        before, during = (
            statistics.median(result.delay_us(quantile) for result in rounds) for rounds in (baseline, polled)
        )
        cells[f"p{quantile * 100:.0f} of messages: alone; beside the requests"] = f"{before:.0f} µs; {during:.0f} µs"
    print(format_columns("Figure", {SERVER_NAMES[arguments.server]: cells}))


if __name__ == "__main__":
    main()
