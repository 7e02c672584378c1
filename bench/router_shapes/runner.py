"""Runs events against one shape on one server, and marks the cells that miss a target."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from bench.jetstream.deployment import FAILURES
from bench.kit.cells import EXTRA_WAIT_MAX_S, FILL, Cell, Figures, describe_failure
from bench.kit.meter import Meter
from bench.kit.probe import Probe
from bench.kit.servers import LaunchSpec
from bench.router_shapes.bystander import Pings
from bench.router_shapes.crowd import Crowd
from bench.router_shapes.events import START, Event, Trial
from bench.router_shapes.node import Node
from bench.router_shapes.shapes import Settings, Shape
from bench.shapes.answers import WrongAnswerError

CPU_RATIO_MAX = 1.5
_PING_PAUSE_S, _LOGIN_PAUSE_S = 0.002, 0.025
_FAILURES = (*FAILURES, WrongAnswerError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to measure. Each wait gets `timeout_s`, and deferred work gets `settle_s`."""

    name: str
    shape: Shape
    scale: float
    events: Sequence[Event]
    timeout_s: float
    settle_s: float
    repetitions_max: int = 1_000
    idle_s: float = 1.0
    rest_s: float = 2.5
    """The pause after filling. A server PINGs each connection once after 2 s, which should count for no event."""


def measure(launch: LaunchSpec, plan: Plan) -> Iterator[Cell]:
    """Yield a cell for filling the node, and then one for each event that applies, even if it fails."""

    def cell(event: str, figures: Figures | None, problem: str) -> Cell:
        return Cell(
            shape=plan.name, scale=plan.scale, operation=event, server=launch.label, figures=figures, problem=problem
        )

    with contextlib.ExitStack() as stack:
        try:
            trial = _set_up(launch, plan, stack)
            _restart(trial)
            trial.measure(trial.crowd.fill)
            trial.expect_connections()
        except _FAILURES as failure:
            yield cell(FILL, None, describe_failure(failure))
            return
        yield cell(FILL, trial.meter.figures, "")
        is_new, is_whole = True, True
        for event in (each for each in plan.events if each.applies(plan.shape)):
            trial.meter.figures, problem = None, ""
            try:
                if event.name != START and (not is_whole or (event.uses_up and not is_new)):
                    _restart(trial)
                    trial.crowd.fill()
                    is_new = True
                if event.name != START and is_new:
                    time.sleep(plan.rest_s)
                    trial.crowd.answer_pings()
                event.run(trial)
            except _FAILURES as failure:
                problem = describe_failure(failure)
            is_new, is_whole = False, not problem and not event.uses_up
            yield cell(event.name, trial.meter.figures, problem)


def find_misses(ours: Cell, theirs: Cell | None) -> tuple[str, ...]:
    """Return the targets that natsfleet's cell misses. The one for CPU needs nats-server's result."""
    own, other = ours.figures, theirs.result if theirs else None
    missed = {"failed": bool(ours.problem)}
    if own:
        missed["wait"] = ours.operation != START and own.wait_s - own.idle_wait_s > EXTRA_WAIT_MAX_S
    if own and other and not ours.problem:
        missed["cpu"] = own.cpu_s - own.cpu_noise_s > (other.cpu_s + other.cpu_noise_s) * CPU_RATIO_MAX
    return tuple(target for target, is_missed in missed.items() if is_missed)


def _set_up(launch: LaunchSpec, plan: Plan, stack: contextlib.ExitStack) -> Trial:
    node = stack.enter_context(Node(launch, timeout_s=plan.timeout_s))
    port = node.server.load_port
    pings = stack.enter_context(Probe([Pings(port, logs_in=False)], pause_s=_PING_PAUSE_S))
    logins = stack.enter_context(Probe([Pings(port, logs_in=True)], pause_s=_LOGIN_PAUSE_S))
    # A new node loads code for its first request and heartbeat, which the meter would take for its idle load.
    node.read("/varz")
    time.sleep(plan.rest_s)
    meter = Meter(node, pings, idle_s=plan.idle_s, settle_s=plan.settle_s, logins=logins)
    crowd = Crowd(node, plan.shape)
    stack.callback(crowd.reset)
    return Trial(shape=plan.shape, node=node, crowd=crowd, meter=meter, repetitions_max=plan.repetitions_max)


def _restart(trial: Trial) -> None:
    trial.node.server.kill()
    trial.crowd.reset()
    trial.settings = Settings()
    trial.node.configure(trial.shape, trial.settings)
    trial.node.server.start(trial.node.timeout_s)
