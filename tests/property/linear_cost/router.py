"""Takes options through the stages of a router's start and reload, without opening a socket."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from natsfleet.router.dry_run import check_plan
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.router.startup import ENTROPY_BYTES, build_core
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import ROUTER_ROLE, Identity, RolePlan
from natsfleet.shared.telemetry.log import Logger
from tests.kit.growth import Meter


def plan_router(options: Options) -> RolePlan:
    identity = Identity(server_id="N" * 56, server_name="n1", xkey="")
    return RolePlan(role=ROUTER_ROLE, options=options, identity=identity, sockets={}, node_pid=1, started_ns=0)


def run_router(options: Options, meter: Meter, change: Callable[[LiveConfig], object]) -> None:
    """Measure the start of a router and then a `change` of its configuration."""
    plan = plan_router(options)

    def start() -> RouterCore:
        core = build_core(plan, Logger(lambda level, text, about: None), entropy=bytes(ENTROPY_BYTES))
        core.engine.connections(())  # waits for the engine's thread
        return core

    def run() -> None:
        core = meter.run("start", start)
        try:
            meter.run("change", lambda: (change(LiveConfig(plan, core)), core.engine.connections(())))
        finally:
            core.engine.stop()

    meter.run("dry run", lambda: check_plan(plan))
    with ThreadPoolExecutor(1) as thread:  # a router changes the scheduling policy of its thread
        thread.submit(run).result()
