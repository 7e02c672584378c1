"""Measures request latency with and without each kind of misbehaving client.

    python -m bench.hostile [--server ours|theirs] [--attack NAME ...] [--connections N [--pause S]] [--seconds S]

Prints p50 and p99 round-trip times before and during each attack, the p99 ratio and the server's memory growth. The
attacker, generator and server share this machine's CPUs. The `busy` row shows the cost of that alone: its attacker only
burns CPU. The `blocked` row has no attacker, but suspends natsfleet's Python control plane thread.
"""

from __future__ import annotations

import argparse
import json
import resource
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bench.comparison.topologies import HOST
from bench.kit import process_table
from bench.kit.attacks import ATTACKS
from bench.kit.prerequisites import REPOSITORY, find_nats_server, load_generator, our_command
from bench.kit.servers import LaunchSpec, Server, ServerGroup
from tests.kit.paused_thread import paused_thread

BUSY = "busy"
BLOCKED = "blocked"
_BUSY_PROGRAM = "import sys, time\nend = time.monotonic() + float(sys.argv[1])\nwhile time.monotonic() < end: pass"
_START_SECONDS = 1.0
_GENERATOR_SECONDS_MAX = 60.0
_DESCRIPTORS = 12_000
MEGABYTE = 1 << 20


def measure(generator: Path, server: Server, seconds: float) -> dict[str, Any]:
    """Measure latency with one requester, one responder and one request in flight."""
    command = [generator, "request", "--addr", server.address, "--size", "16", "--seconds", str(seconds)]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_GENERATOR_SECONDS_MAX)
    report: dict[str, Any] = json.loads(result.stdout or "{}")
    if "p99_us" not in report:
        raise server.failure(f"the load generator failed: {result.stdout!r} {result.stderr!r}")
    return report


def resident_bytes(server: Server | ServerGroup) -> int:
    """Return the total RSS of all server processes."""
    return process_table.resident_bytes(server.processes())


def control_plane_thread(server: Server) -> int:
    """Return the ID of the router's main thread, which runs Python."""
    for pid in server.processes():
        if Path(f"/proc/{pid}/comm").read_text().strip() == "nf-router":
            return pid
    raise server.failure("no natsfleet router process found")


def start_attacker(name: str, server: Server, seconds: float, extra_args: Sequence[str]) -> subprocess.Popen[bytes]:
    """Start a process that runs the attack for `seconds`."""
    if name == BUSY:
        return subprocess.Popen([sys.executable, "-c", _BUSY_PROGRAM, str(seconds)])
    command = [sys.executable, "-m", "bench.kit.attacks", name, HOST, str(server.load_port), str(seconds)]
    return subprocess.Popen([*command, *extra_args], cwd=REPOSITORY)


def compare(name: str, launch: LaunchSpec, generator: Path, seconds: float, extra_args: Sequence[str]) -> str:
    """Measure one attack and return its table row."""
    with Server(launch, "tcp") as server:
        baseline = measure(generator, server, seconds)
        before = resident_bytes(server)
        if name == BLOCKED:
            # The engine accepts these clients without the control plane.
            with paused_thread(control_plane_thread(server)):
                return format_row(name, baseline, measure(generator, server, seconds), 0)
        process = start_attacker(name, server, seconds + 2 * _START_SECONDS, extra_args)
        try:
            measure(generator, server, _START_SECONDS)
            under_attack = measure(generator, server, seconds)
            memory_growth = resident_bytes(server) - before
        finally:
            process.kill()
            process.wait()
    return format_row(name, baseline, under_attack, memory_growth)


def format_row(name: str, baseline: dict[str, Any], under_attack: dict[str, Any], memory_growth: int) -> str:
    """Format one table row."""
    factor = under_attack["p99_us"] / baseline["p99_us"]
    columns = (baseline["p50_us"], baseline["p99_us"], under_attack["p50_us"], under_attack["p99_us"])
    figures = "  ".join(f"{figure:9.0f}" for figure in columns)
    return f"{name:16} {figures}  {factor:7.2f}  {memory_growth / MEGABYTE:8.1f}"


def main() -> None:
    """Run the selected attacks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["ours", "theirs"], default="ours")
    parser.add_argument(
        "--attack", nargs="*", default=[BUSY, *ATTACKS], help=f"{BUSY}, {BLOCKED} (ours only), {', '.join(ATTACKS)}"
    )
    parser.add_argument("--connections", type=int, help="number of attacking connections (default: per attack)")
    parser.add_argument("--pause", type=float, help="seconds between writes on each connection (needs --connections)")
    parser.add_argument("--seconds", type=float, default=3.0)
    arguments = parser.parse_args()
    if arguments.pause is not None and arguments.connections is None:
        parser.error("--pause needs --connections")
    extra_args = [str(value) for value in (arguments.connections, arguments.pause) if value is not None]
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(_DESCRIPTORS, hard), hard))
    generator = load_generator()
    command = our_command() if arguments.server == "ours" else (str(find_nats_server()),)
    print("                     quiet, microseconds   attacked              factor    memory")
    print("attack                 p50        p99        p50        p99     of p99   grows MB")
    with tempfile.TemporaryDirectory() as directory:
        for name in arguments.attack:
            launch = LaunchSpec(label=arguments.server, command=command, directory=Path(directory))
            print(compare(name, launch, generator, arguments.seconds, extra_args), flush=True)


if __name__ == "__main__":
    main()
