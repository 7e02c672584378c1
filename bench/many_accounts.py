"""Measures memory with thousands of accounts, and how fast thousands of clients reconnect with TLS and JWTs.

    python -m bench.many_accounts [--accounts 10000] [--clients 5000] [--rounds 3] [--imports] [--jetstream] [--routers 1]

1. Start each server with a full resolver whose directory holds all accounts.
2. Load every account: its user logs in and leaves, 64 at a time.
3. Connect all clients at once, each to a different account. Rounds alternate between the servers.
4. Do the same with a newly started server in each round, so that every login has to load its account.

Memory is the proportional set size (PSS), summed over all processes of a server.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.comparison.rounds import RoundFailedError, run_generator
from bench.kit.certificate import write_certificate
from bench.kit.markdown import SERVER_NAMES, format_columns, format_figure
from bench.kit.prerequisites import find_nats_server, load_generator, our_command
from bench.kit.process_table import cpu_seconds, proportional_bytes
from bench.kit.servers import LaunchSpec, Server, ServerFailedError, StorageSpec
from bench.kit.tenants import issue_tenants

MEBIBYTE = 1 << 20
LOADING_AT_ONCE = 64
_GENERATOR_SECONDS_MAX = 300.0
# A server is idle once it uses no more than a clock tick of CPU time in one interval.
_IDLE_INTERVAL_SECONDS = 0.5
_IDLE_CPU_SECONDS = 0.011
_IDLE_SECONDS_MAX = 20.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One measurement. The ratio is ours / theirs, or the inverse for a time that is compared as a rate."""

    name: str
    value: float
    is_rate: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The generator and its input files: a user of every account, and the clients that reconnect."""

    generator: Path
    ca: Path
    all_users: Path
    clients: Path
    client_count: int

    def log_in_to_every_account(self, server: Server) -> Iterator[Figure]:
        result = self._run(server, "--users", str(self.all_users), "--at-once", str(LOADING_AT_ONCE), "--stay", "false")
        yield Figure(name="loading all accounts: seconds", value=result["seconds"], is_rate=True)

    def reconnect(self, server: Server, name: str) -> Iterator[Figure]:
        result = self._run(server, "--users", str(self.clients), "--at-once", str(self.client_count))
        yield Figure(name=f"{name}: seconds until all are connected", value=result["seconds"], is_rate=True)
        yield Figure(name=f"{name}: seconds until half are connected", value=result["median_seconds"], is_rate=True)
        yield Figure(name=f"{name}: failed attempts", value=result["retries"])
        yield Figure(name=f"{name}: server CPU seconds", value=result["server_cpu_s"])
        yield Figure(name=f"{name}: generator CPU seconds", value=result["generator_cpu_s"])
        yield Figure(name=f"{name}: other processes' CPU seconds", value=result["others_cpu_s"])
        yield Figure(name=f"{name}: MiB with the clients connected", value=result["pss_connected"] / MEBIBYTE)

    def _run(self, server: Server, *arguments: str) -> Mapping[str, float]:
        command = [str(self.generator), "reconnect", *arguments, "--addr", server.address]
        command += ["--transport", "tls", "--ca", str(self.ca), "--server-pids", ",".join(map(str, server.processes()))]
        try:
            return run_generator(command, _GENERATOR_SECONDS_MAX)
        except RoundFailedError as error:
            raise server.failure(str(error)) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """One of the compared servers and the figures measured on it."""

    launch: LaunchSpec
    config: str
    figures: list[Figure] = field(default_factory=list)

    def start(self) -> Server:
        return Server(self.launch, "tls", config=self.config)


def measure_memory(server: Server, load: Load) -> Iterator[Figure]:
    yield Figure(name="start: seconds until INFO", value=server.startup_seconds, is_rate=True)
    wait_idle(server)
    yield Figure(name="start: MiB", value=proportional_bytes(server.processes()) / MEBIBYTE)
    yield from load.log_in_to_every_account(server)
    wait_idle(server)
    yield Figure(name="all accounts loaded: MiB", value=proportional_bytes(server.processes()) / MEBIBYTE)


def measure(sides: Sequence[Side], load: Load, *, rounds: int) -> None:
    with contextlib.ExitStack() as stack:
        servers = []
        for side in sides:
            servers.append(stack.enter_context(side.start()))
            side.figures.extend(measure_memory(servers[-1], load))
        for side, server in rounds * list(zip(sides, servers, strict=True)):
            side.figures.extend(load.reconnect(server, "accounts loaded"))
            wait_idle(server)
    for side in rounds * list(sides):
        with side.start() as server:
            wait_idle(server)
            side.figures.extend(load.reconnect(server, "after a restart"))


def wait_idle(server: Server) -> None:
    """Wait until the server has finished its background work."""
    end, before = time.monotonic() + _IDLE_SECONDS_MAX, -1.0
    while (now := cpu_seconds(server.processes())) - before > _IDLE_CPU_SECONDS:
        if time.monotonic() > end:
            raise server.failure(f"still busy after {_IDLE_SECONDS_MAX:.0f} s")
        before = now
        time.sleep(_IDLE_INTERVAL_SECONDS)


def format_table(figures: Mapping[str, Sequence[Figure]]) -> str:
    """Format the median of each figure by server, and the ratio if both servers ran."""
    columns: dict[str, dict[str, str]] = {SERVER_NAMES[label]: {} for label in figures}
    for name, figure in {figure.name: figure for side in figures.values() for figure in side}.items():
        medians = [statistics.median(item.value for item in side if item.name == name) for side in figures.values()]
        for label, median in zip(figures, medians, strict=True):
            columns[SERVER_NAMES[label]][name] = format_figure(median)
        if len(medians) == 2 and all(medians):
            ours, theirs = medians
            ratio = f"{theirs / ours:.2f}x as fast" if figure.is_rate else f"{ours / theirs:.2f}x"
            columns.setdefault("Ratio", {})[name] = ratio
    return format_columns("Figure", columns)


def run(options: argparse.Namespace, directory: Path) -> Mapping[str, Sequence[Figure]]:
    """Run all rounds and return the figures by server."""
    commands = {"ours": our_command(), "theirs": (str(find_nats_server()),)}
    tenants, certificate = issue_tenants(options.accounts, imports=options.imports), write_certificate(directory)
    load = Load(
        generator=load_generator(),
        ca=certificate.certificate,
        all_users=tenants.write_users(directory / "all-users", options.accounts),
        clients=tenants.write_users(directory / "clients", options.clients),
        client_count=options.clients,
    )
    extra_config = {"ours": f"fleet {{ routers: {options.routers} }}\n", "theirs": ""}
    if options.jetstream:
        storage = StorageSpec(directory=directory / "streams", sync="default")
        extra_config = {label: text + storage.config(label) for label, text in extra_config.items()}
    sides = [
        Side(
            launch=LaunchSpec(label=label, command=command, directory=directory, certificate=certificate),
            config=tenants.write_resolver(directory / label) + extra_config[label],
        )
        for label, command in commands.items()
        if options.server in (None, label)
    ]
    measure(sides, load, rounds=options.rounds)
    return {side.launch.label: side.figures for side in sides}


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["ours", "theirs"])
    parser.add_argument("--accounts", type=int, default=10_000)
    parser.add_argument("--clients", type=int, default=5_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--imports", action="store_true", help="every account imports a service from one exporter")
    parser.add_argument("--jetstream", action="store_true", help="enable JetStream, which no account may use")
    parser.add_argument("--routers", type=int, default=1, help="number of natsfleet routers")
    options = parser.parse_args()
    if not 0 < options.clients <= options.accounts or options.rounds < 1:
        parser.error("--clients must be between 1 and --accounts, and --rounds at least 1")
    # Exit cleanly on SIGTERM, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
        try:
            print(format_table(run(options, Path(directory))))
        except ServerFailedError as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main()
