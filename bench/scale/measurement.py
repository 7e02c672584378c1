"""Measures one implementation at one size, on new servers."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from bench.comparison.rounds import RoundFailedError
from bench.jetstream.deployment import FAILURES, Deployment
from bench.kit import process_table
from bench.kit.prerequisites import load_generator
from bench.kit.servers import LaunchSpec
from bench.scale import recovery
from bench.scale.dimensions import Dimension

MEBIBYTE = 1024 * 1024
# The budget is checked between batches.
_BATCH = 250
# Room for the consumers that are created and deleted during the measurement.
_SPARE_CONSUMERS = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to create, how long to measure, and the budget at which creation stops."""

    dimension: Dimension
    replicas: int
    in_flight: int = 64
    operation_seconds: float = 0.5
    idle_seconds: float = 3.0
    create_seconds_max: float = 120.0
    recover_seconds_max: float = 60.0
    memory_bytes_max: int = 6 * 1024 * MEBIBYTE


@dataclass(slots=True, kw_only=True)
class Measurement:
    """The figures of one implementation at one size, by name with unit."""

    label: str
    size: int
    reached: int = 0
    figures: dict[str, float] = field(default_factory=dict)
    # Why the size was not reached, or a figure is missing.
    problems: list[str] = field(default_factory=list)

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Record a failure of the block as a problem, and go on."""
        try:
            yield
        except FAILURES as failure:
            self.problems.append(f"{name}: {failure}")

    def add_cost(self, name: str, *reports: Mapping[str, Any]) -> None:
        """Record the CPU time per operation and the rate of the generator's runs."""
        count, cpu_s, seconds = (sum(one[key] for one in reports) for key in ("messages", "server_cpu_s", "seconds"))
        self.figures[f"{name}: CPU, us"] = cpu_s / count * 1e6
        self.figures[f"{name}: per second"] = count / seconds


def measure(launch: LaunchSpec, plan: Plan, size: int) -> Measurement:
    """Create `size` objects, or as many as the budget allows, and measure the servers with them."""
    result = Measurement(label=launch.label, size=size, reached=plan.dimension.first)
    with (
        result.step("stopped"),
        Deployment(launch, generator=load_generator(), replicas=plan.replicas, monitored=True) as deployment,
    ):
        deployment.create_stream("S0", "s0.>", max_consumers=size + _SPARE_CONSUMERS)
        deployment.settle()
        # Where the client connects must not depend on the election.
        leader, empty_bytes = recovery.stream_leader(deployment), deployment.memory_bytes()
        _create(deployment, plan, result, server=leader + 1)
        if not result.reached:
            return result
        with result.step("first publish"):
            load = plan.dimension.publish.counted(range(result.reached), in_flight=plan.in_flight)
            result.add_cost("first publish", deployment.generate(load, server=leader + 1))
        deployment.settle()
        result.figures["idle CPU, % of a core"] = 100 * process_table.busy_cores(
            deployment.processes(), plan.idle_seconds
        )
        memory_bytes = deployment.memory_bytes()
        result.figures["memory, MiB"] = memory_bytes / MEBIBYTE
        result.figures[f"memory per {plan.dimension.noun}, KiB"] = (memory_bytes - empty_bytes) / result.reached / 1024
        with result.step("first info"):
            load = plan.dimension.info.counted(range(result.reached))
            result.add_cost("first info", deployment.generate(load, server=leader + 1))
        for name, operation in plan.dimension.timed.items():
            with result.step(name):
                load = operation.timed(plan.operation_seconds, cycle=result.reached)
                result.add_cost(name, deployment.generate(load, server=leader + 1))
        _recover(deployment, plan, result)
    return result


def _create(deployment: Deployment, plan: Plan, result: Measurement, *, server: int) -> None:
    reports: list[Mapping[str, Any]] = []
    begin = time.monotonic()
    with result.step("create"):
        while result.reached < result.size:
            if exceeded := _exceeded_budget(deployment, plan, time.monotonic() - begin):
                raise RoundFailedError(f"stopped at the budget of {exceeded}")
            numbers = range(result.reached, min(result.reached + _BATCH, result.size))
            load = plan.dimension.create.counted(numbers, in_flight=plan.in_flight)
            reports.append(deployment.generate(load, server=server))
            result.reached = numbers.stop
    if reports:
        result.figures["time to create, s"] = sum(report["seconds"] for report in reports)
        # The second half shows the cost at this size, and is long enough to include periodic work such as snapshots.
        result.add_cost("create", *reports[len(reports) // 2 :])


def _exceeded_budget(deployment: Deployment, plan: Plan, elapsed_s: float) -> str:
    if elapsed_s > plan.create_seconds_max:
        return f"{plan.create_seconds_max:.0f} s"
    if process_table.resident_bytes(deployment.processes()) > plan.memory_bytes_max:
        return f"{plan.memory_bytes_max // MEBIBYTE} MiB"
    return ""


def _recover(deployment: Deployment, plan: Plan, result: Measurement) -> None:
    victim, checks = recovery.stream_leader(deployment), recovery.sample_checks(plan.dimension.check, result.reached)
    limit_s = plan.recover_seconds_max
    if plan.replicas > 1:
        with result.step("fail-over"):
            result.figures["fail-over, s"] = recovery.fail_over(deployment, victim, checks, seconds_max=limit_s)
    with result.step("restart"):
        result.figures["restart, s"] = recovery.restart(deployment, victim, checks, seconds_max=limit_s)
