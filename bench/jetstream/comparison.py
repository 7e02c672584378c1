"""Runs the JetStream workloads of `bench/compare`, alternating between the two servers."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from typing import Any

from bench.comparison import features
from bench.comparison.cases import Case
from bench.comparison.results import ServerResults, build_row
from bench.comparison.rounds import Comparison, RoundFailedError
from bench.jetstream import api_workloads, backlog, nats_cli, operations
from bench.jetstream.api_workloads import RepeatedRequest
from bench.jetstream.deployment import FAILURES, Deployment
from bench.jetstream.go_client import GoLoad
from bench.jetstream.workload import Setting, Workload
from bench.kit.process_table import busy_cores
from bench.kit.servers import LaunchSpec

_IDLE_SECONDS = 2.0


class Idle:
    """The proportional set size of a node that has answered one request, and the CPU time of all nodes per second."""

    def prepare(self, setting: Setting) -> None:
        time.sleep(_IDLE_SECONDS)

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        deployment = setting.deployment
        cores = busy_cores(deployment.processes(), _IDLE_SECONDS)
        return {"memory_mib": deployment.memory_bytes() / deployment.replicas / 2**20, "idle_cpu_ms": cores * 1e3}


WORKLOADS: Mapping[str, Workload] = {
    "account-info": RepeatedRequest(operations.ACCOUNT_INFO),
    "stream-info": RepeatedRequest(operations.STREAM_INFO),
    "consumer-info": RepeatedRequest(operations.CONSUMER_INFO),
    "message-get": RepeatedRequest(operations.MESSAGE_GET),
    "stream-by-subject": RepeatedRequest(operations.STREAM_BY_SUBJECT),
    # One request already covers a page of 256 streams.
    "list-streams": RepeatedRequest(operations.LIST_STREAMS, in_flight=1),
    "create-delete-consumer": RepeatedRequest(operations.CREATE_AND_DELETE_CONSUMER),
    "create-stream": api_workloads.CreateStreams(),
    "pub-sync-128": nats_cli.Publish(mode="sync", size=128, typical_per_second=5_000),
    "pub-sync-32x128": nats_cli.Publish(mode="sync", size=128, typical_per_second=30_000, clients=32),
    "pub-async-1024": nats_cli.Publish(mode="async", size=1024, typical_per_second=80_000),
    "pub-async-65536": nats_cli.Publish(mode="async", size=65536, typical_per_second=5_000),
    "kv-put": nats_cli.PutKeys(),
    "kv-get": nats_cli.GetKeys(),
    "object-put": nats_cli.TransferObject(upload=True),
    "object-get": nats_cli.TransferObject(upload=False),
    "update-1": api_workloads.UpdateKeys(writers=1),
    "update-16": api_workloads.UpdateKeys(writers=16),
    "kv-watch": api_workloads.StartWatches(),
    "cold-backlog": backlog.ColdRead(),
    "node": Idle(),
    "monitored": Idle(),
    **{feature.workload: nats_cli.build_workload(feature) for feature in features.NATS_BENCH},
    **{feature.workload: GoLoad(feature) for feature in features.GO_CLIENT},
}


class WorkloadComparison:
    """Consecutive cases of one family and replica count share their servers. Use as a context manager."""

    def __init__(self, comparison: Comparison) -> None:
        self._sides = [_Side(comparison, launch) for launch in (comparison.ours, comparison.theirs)]
        self._rounds = comparison.schedule.rounds

    def __enter__(self) -> WorkloadComparison:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def run(self, case: Case) -> dict[str, Any]:
        """Run all rounds of a case and return its result row. A side's first failure ends its rounds."""
        ours, theirs = ServerResults(), ServerResults()
        for side in self._sides:
            side.begin(case)
        for number in range(self._rounds):
            for side, results in zip(self._sides, (ours, theirs), strict=True):
                if results.errors:
                    continue
                try:
                    results.rounds.append(side.measure(case, number))
                except FAILURES as failure:
                    results.errors.append(f"round {number + 1}: {failure}")
                    results.lost += getattr(failure, "lost", 0)
                if results.errors or case.fresh_servers:
                    side.stop()
        return build_row(case, ours=ours, theirs=theirs)

    def stop(self) -> None:
        """Stop the servers that were kept for the next case."""
        for side in self._sides:
            side.stop()


class _Side:
    """The servers of one implementation, started on demand."""

    def __init__(self, comparison: Comparison, launch: LaunchSpec) -> None:
        self._comparison = comparison
        self._launch = launch
        self._stack = contextlib.ExitStack()
        self._deployment: Deployment | None = None
        self._group = ""

    def begin(self, case: Case) -> None:
        if case.server_group != self._group:
            self.stop()
        self._group = case.server_group

    def measure(self, case: Case, number: int) -> dict[str, float]:
        workload, unprepared = WORKLOADS[case.workload], number == 0 or self._deployment is None
        if self._deployment is None:
            started = Deployment(
                self._launch,
                generator=self._comparison.generator,
                replicas=case.replicas,
                monitored=case.monitored,
                transport=case.transport,
                cipher=case.cipher,
            )
            self._deployment = self._stack.enter_context(started)
        deployment = self._deployment
        setting = Setting(deployment=deployment, schedule=self._comparison.schedule)
        if unprepared:
            workload.prepare(setting)
            deployment.settle()
        before = deployment.processes()
        metrics = workload.measure(setting, number)
        if not set(before) <= set(deployment.processes()):
            raise RoundFailedError("a server process exited during the round")
        deployment.settle()
        return metrics

    def stop(self) -> None:
        self._deployment = None
        self._stack.close()
