"""Runs operations against one shape on one server."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from bench.jetstream.deployment import FAILURES
from bench.kit.cells import FILL, Cell, Figures, describe_failure
from bench.kit.meter import Meter
from bench.kit.probe import Probe
from bench.kit.servers import LaunchSpec
from bench.shapes.answers import WrongAnswerError
from bench.shapes.nodes import Nodes
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.shapes import SHAPES
from bench.shapes.stream import StreamClient

_FAILURES = (*FAILURES, WrongAnswerError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to measure. Each phase of an operation gets `timeout_s`, and its deferred work gets `settle_s`."""

    shape: str
    scale: float
    replicas: int
    operations: Sequence[Operation]
    timeout_s: float
    settle_s: float
    idle_s: float = 1.0


def measure(launch: LaunchSpec, plan: Plan) -> Iterator[Cell]:
    """Yield a cell for filling the stream, and then one for each operation that applies, even if it fails."""
    operations = [
        each
        for each in plan.operations
        if (plan.replicas > 1 or not each.needs_cluster) and (launch.label == "ours" or not each.is_ours_only)
    ]

    def cell(operation: str, figures: Figures | None, problem: str) -> Cell:
        return Cell(
            shape=plan.shape,
            scale=plan.scale,
            replicas=plan.replicas,
            operation=operation,
            server=launch.label,
            figures=figures,
            problem=problem,
        )

    with contextlib.ExitStack() as stack:
        run = None
        try:
            nodes = stack.enter_context(Nodes(launch, replicas=plan.replicas, timeout_s=plan.timeout_s))
            probe = stack.enter_context(
                Probe(nodes.list_probe_series(), scratch_file=nodes.deployment.directory / "probe")
            )
            run = _Run(plan, nodes, Meter(nodes, probe, idle_s=plan.idle_s, settle_s=plan.settle_s))
            problem = _attempt(run.fill)
        except _FAILURES as failure:
            problem = describe_failure(failure)
        yield cell(FILL, run.take_figures() if run else None, problem)
        for operation in operations:
            if run is None or problem:
                yield cell(operation.name, None, "not run, because the stream could not be filled")
            else:
                own_problem = run.attempt(operation)
                yield cell(operation.name, run.take_figures(), own_problem)


class _Run:
    """Knows what earlier operations have left behind, and restores the filled stores when the next one needs them."""

    def __init__(self, plan: Plan, nodes: Nodes, meter: Meter) -> None:
        self._shape = SHAPES[plan.shape](plan.scale)
        self._nodes = nodes
        self._meter = meter
        self._pending: Sequence[str] = ()
        self._left = Effect.NONE

    def fill(self) -> None:
        with self._trial() as trial:
            trial.once(lambda: self._build(trial))
        self._nodes.save()

    def attempt(self, operation: Operation) -> str:
        problem = _attempt(lambda: self._run(operation))
        self._left = Effect.LARGE if problem else max(self._left, operation.effect)
        return problem

    def take_figures(self) -> Figures | None:
        figures, self._meter.figures = self._meter.figures, None
        return figures

    def _run(self, operation: Operation) -> None:
        if self._left is not Effect.NONE and not self._left is operation.effect is Effect.SMALL:
            self._nodes.restore()
            self._left = Effect.NONE
        with self._trial() as trial:
            trial.stream.wait_replicated()
            trial.stream.wait_consumers()
            operation.run(trial)

    def _build(self, trial: Trial) -> None:
        trial.allow_fill()
        self._pending = trial.stream.build()

    @contextlib.contextmanager
    def _trial(self) -> Iterator[Trial]:
        with self._nodes.connect() as connection:
            stream = StreamClient(connection=connection, shape=self._shape, replicas=self._nodes.replicas)
            yield Trial(stream=stream, nodes=self._nodes, meter=self._meter, pending=self._pending)


def _attempt(step: Callable[[], None]) -> str:
    try:
        step()
    except _FAILURES as failure:
        return describe_failure(failure)
    return ""
