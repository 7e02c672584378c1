"""Runs the rounds of a case, alternating between the two servers."""

from __future__ import annotations

import contextlib
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.comparison.cases import Case, Sync
from bench.comparison.results import ServerResults, build_row, extract_metrics
from bench.kit import process_table
from bench.kit.servers import LaunchSpec, Server, ServerFailedError, ServerGroup, StorageSpec

# Timeout in addition to the load's duration. It covers opening thousands of connections or MQTT sessions.
_GENERATOR_SECONDS_MAX = 240.0
_STARTS_PER_ROUND = 3
# A new server may still be starting helper processes, so wait a bounded time for its process tree to settle.
_SETTLE_SECONDS = 0.1
_SETTLE_SECONDS_MAX = 5.0
# Servers are quiet once they use less than this many cores for one interval. Some never are, so the wait is bounded.
_QUIET_CORES = 0.25
_QUIET_INTERVAL_S = 0.05
_QUIET_SECONDS_MAX = 1.5


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """The number of rounds, and the measurement and warm-up seconds of each."""

    rounds: int
    seconds: float
    warmup: float


FULL = Schedule(rounds=5, seconds=1.5, warmup=0.3)
QUICK = Schedule(rounds=3, seconds=0.8, warmup=0.2)


class RoundFailedError(Exception):
    """A round failed. `lost` is the number of messages known to be missing."""

    def __init__(self, text: str, lost: int = 0) -> None:
        super().__init__(text)
        self.lost = lost


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The two servers and the generator that loads them."""

    generator: Path
    ours: LaunchSpec
    theirs: LaunchSpec
    schedule: Schedule

    def run(self, case: Case) -> dict[str, Any]:
        """Run all rounds of a case and return its result row."""
        ours, theirs = ServerResults(), ServerResults()
        if case.kind == "startup":
            for number in range(self.schedule.rounds):
                for launch, side in ((self.ours, ours), (self.theirs, theirs)):
                    _attempt(side, number, lambda launch=launch: _measure_startup(launch))
        else:
            with contextlib.ExitStack() as stack:
                slots = [stack.enter_context(_ServerSlot(launch, case)) for launch in (self.ours, self.theirs)]
                for number in range(self.schedule.rounds):
                    for slot, side in zip(slots, (ours, theirs), strict=True):
                        _attempt(side, number, lambda slot=slot: self._load(case, slot))
        return build_row(case, ours=ours, theirs=theirs)

    def _load(self, case: Case, slot: _ServerSlot) -> dict[str, float]:
        server = slot.server()
        before = server.processes()
        result = run_generator(self.generator_command(case, server.addresses, before), self._seconds_max())
        after = server.processes()
        if not set(before) <= set(after):
            slot.stop()
            raise RoundFailedError(str(server.failure("a server process exited during the round")))
        # Processes started during the round count with all their CPU time.
        late = process_table.cpu_seconds(set(after) - set(before))
        if case.sync:
            # Otherwise one server's deferred work and unsynced pages would slow the other's round.
            wait_quiet(after)
            os.sync()
        return extract_metrics({**result, "server_cpu_s": result["server_cpu_s"] + late})

    def _seconds_max(self) -> float:
        return _GENERATOR_SECONDS_MAX + self.schedule.seconds + self.schedule.warmup

    def generator_command(self, case: Case, addresses: Sequence[str], pids: Sequence[int]) -> list[str]:
        """Build the generator's command line for one round."""
        command = [str(self.generator), case.kind, *case.load, "--addr", addresses[0]]
        if len(addresses) > 1 and case.two_ended:
            command += ["--far-addr", addresses[-1]]
        transport = "tcp" if case.transport == "mqtt" else case.transport
        command += ["--server-pids", ",".join(map(str, pids)), "--transport", transport]
        if case.transport == "tls" and self.ours.certificate is not None:
            command += ["--ca", str(self.ours.certificate.certificate)]
        if case.timed:
            command += ["--seconds", str(self.schedule.seconds)]
        if case.warmed_up:
            command += ["--warmup", str(self.schedule.warmup)]
        return command


class _ServerSlot:
    """Starts one side's servers on demand and replaces them when they cannot be reused."""

    def __init__(self, launch: LaunchSpec, case: Case) -> None:
        self._launch = launch
        self._case = case
        self._server: Server | ServerGroup | None = None
        self._directory: tempfile.TemporaryDirectory[str] | None = None

    def __enter__(self) -> _ServerSlot:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def server(self) -> Server | ServerGroup:
        if self._server is not None and (self._case.fresh_servers or not self._server.alive()):
            self.stop()
        if self._server is None:
            launch, transport, topology = self._launch, self._case.transport, self._case.topology
            storage = self._create_storage(self._case.sync) if self._case.sync else None
            if topology:
                self._server = ServerGroup(launch, transport, topology=topology, storage=storage)
            else:
                self._server = Server(launch, transport, storage=storage, config=self._format_stamping())
            _wait_settled(self._server)
        return self._server

    def _format_stamping(self) -> str:
        if not self._case.is_stamped:
            return ""
        login = "accounts { SHOP { users: [{ user: till7, password: secret }] } }\nno_auth_user: till7\n"
        return login + ("fleet { stamp_publishers: [SHOP] }\n" if self._launch.label == "ours" else "")

    def _create_storage(self, sync: Sync) -> StorageSpec:
        self._directory = tempfile.TemporaryDirectory(dir=self._launch.directory)
        return StorageSpec(directory=Path(self._directory.name), sync=sync, cipher=self._case.cipher)

    def stop(self) -> None:
        if self._server is not None:
            self._server.stop()
            self._server = None
        if self._directory is not None:
            self._directory.cleanup()
            self._directory = None


def run_generator(command: Sequence[str], seconds_max: float) -> Mapping[str, Any]:
    """Run the generator once. Raise RoundFailedError on an error, a timeout or missing output."""
    try:
        completed = subprocess.run(command, capture_output=True, text=True, check=False, timeout=seconds_max)
    except subprocess.TimeoutExpired:
        raise RoundFailedError(f"the generator did not finish within {seconds_max:.0f} s") from None
    return parse_result(completed.stdout, completed.stderr)


def parse_result(output: str, stderr: str) -> Mapping[str, Any]:
    """Parse the generator's JSON output. Raise RoundFailedError if it is missing or reports an error."""
    try:
        result = json.loads(output)
    except json.JSONDecodeError:
        raise RoundFailedError(f"the generator printed no result: {(output + stderr).strip()[-500:]}") from None
    if "error" in result:
        raise RoundFailedError(result["error"], lost=result.get("lost", 0))
    return dict(result)


def wait_quiet(pids: Sequence[int]) -> None:
    """Wait a bounded time for the processes to finish deferred work."""
    end = time.monotonic() + _QUIET_SECONDS_MAX
    while process_table.busy_cores(pids, _QUIET_INTERVAL_S) >= _QUIET_CORES and time.monotonic() < end:
        pass


def _wait_settled(server: Server | ServerGroup) -> None:
    """Wait until the server's process tree stops changing."""
    end = time.monotonic() + _SETTLE_SECONDS_MAX
    before: tuple[int, ...] = ()
    while (now := server.processes()) != before and time.monotonic() < end:
        before = now
        time.sleep(_SETTLE_SECONDS)


def _attempt(side: ServerResults, number: int, measure: Any) -> None:
    try:
        side.rounds.append(measure())
    except (RoundFailedError, ServerFailedError) as failure:
        side.errors.append(f"round {number + 1}: {failure}")
        side.lost += getattr(failure, "lost", 0)


def _measure_startup(launch: LaunchSpec) -> dict[str, float]:
    seconds = []
    for _ in range(_STARTS_PER_ROUND):
        with Server(launch, "tcp") as server:
            seconds.append(server.startup_seconds)
    return {"startup_ms": statistics.median(seconds) * 1e3}
