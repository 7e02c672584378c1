"""First stage of router startup: build the engine and the CONNECT handler without an event loop.

The engine can then send INFO to clients while Python imports the rest, which more than halves the time to first INFO
(`docs/design/messages.md#connections`).
"""

from __future__ import annotations

import base64
import os
from typing import Final

from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.accounts.permissions import PermissionCache
from natsfleet.router.auth.directory import SYNTHETIC_SECRET_CHARS, AuthDirectory, ListenerKind
from natsfleet.router.auth.logins import Logins
from natsfleet.router.auth.user_counts import UserCounts
from natsfleet.router.config.compiler import (
    accepts_during_startup,
    compile_router_config_in_steps,
    enabled_cluster,
    info_templates,
    initial_advertised_cluster,
    may_have_peers,
)
from natsfleet.router.config.tracing import install_tracing
from natsfleet.router.connections.connect_handler import ConnectHandler, RouterConfig
from natsfleet.router.connections.counts import ConnectionCounts
from natsfleet.router.connections.info import InfoTemplate
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.engine.limits import engine_limits, io_pool_size
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.linux.process import memory_bytes, schedule_batch, schedule_low_latency, usable_cores
from natsfleet.shared.process.role_plan import CLIENT_COUNTS, NATS_LISTENER, RolePlan
from natsfleet.shared.process.steps import Steps, run_at_once
from natsfleet.shared.process.wall_clock import STEP_MEMORY_NS, WALL_CLOCK
from natsfleet.shared.telemetry.log import Logger

_ROUTER_ID_BYTES: Final = 6
ENTROPY_BYTES: Final = SYNTHETIC_SECRET_CHARS + 8 + _ROUTER_ID_BYTES
CIDS_PER_ROUTER: Final = 10**12
"""Each start of each router has a range of its own, because they all share the node's server ID."""


def build_core(plan: RolePlan, log: Logger, *, entropy: bytes) -> RouterCore:
    """Build the core and open the plain client listener. Raise ValueError for invalid options.

    `entropy` is `ENTROPY_BYTES` secure random bytes, for the synthetic user's secret, the engine's seed and the router's ID.
    """
    secret = base64.b32encode(entropy[:SYNTHETIC_SECRET_CHARS])[:SYNTHETIC_SECRET_CHARS].decode()
    seed = int.from_bytes(entropy[SYNTHETIC_SECRET_CHARS:-_ROUTER_ID_BYTES])
    identity, ports, commit = plan.identity, plan.ports, plan.git_commit

    def compile(options: Options, advertised: AdvertisedCluster) -> Steps[RouterConfig]:
        return compile_router_config_in_steps(
            options, identity=identity, ports=ports, synthetic_secret=secret, git_commit=commit, advertised=advertised
        )

    def templates(
        options: Options, directory: AuthDirectory, advertised: AdvertisedCluster
    ) -> dict[ListenerKind, InfoTemplate]:
        return info_templates(
            options, directory, identity=identity, ports=ports, git_commit=commit, advertised=advertised
        )

    config = run_at_once(compile(plan.options, initial_advertised_cluster(plan.options, plan.identity)))
    numbers = AccountNumbers()
    schedule_low_latency()  # engine threads inherit this thread's scheduling
    engine = ForwardingEngine(
        engine_limits(plan.options, memory_bytes=memory_bytes()),
        seed=seed,
        io_threads=io_pool_size(plan.options, processors=usable_cores()),
    )
    schedule_batch()
    cid_range = plan.incarnation * plan.options.fleet.routers + plan.router_number - 1
    engine.skip_cids(cid_range * CIDS_PER_ROUTER)
    if CLIENT_COUNTS in plan.sockets:
        engine.share_client_counts(os.dup(plan.sockets[CLIENT_COUNTS]), plan.router_number - 1)
    if plan.incarnation > 0 and plan.options.jetstream is not None:
        engine.await_streams()
    for name in config.directory.accounts:
        engine.install_account(numbers.number(name), config.mappings.get(name))
    if may_have_peers(plan.options):
        # Lazy import: not needed on a standalone server.
        from natsfleet.shared.cluster.routes.account_slots import build_pool_config, register_accounts

        accounts, system = config.directory.accounts, config.directory.system_account
        register_accounts(
            engine, build_pool_config(enabled_cluster(plan.options), accounts, system), accounts, system, numbers
        )
    WALL_CLOCK.on_step = lambda step_ns: log.warn(
        f"The wall clock has stepped by {step_ns / SECOND:+.0f} s. The step ages no MQTT session until it has lasted for "
        f"{STEP_MEMORY_NS // SECOND // 60} minutes and JetStream has the same time"
    )
    WALL_CLOCK.readings_ns()  # A step can only be noticed after a first reading.
    imports = ImportInstaller(
        engine, numbers, server_name=config.server_name, log=log, wall_s=lambda: WALL_CLOCK.login_time_ns() // SECOND
    )
    imports.install(before={}, after=config.imports)
    install_tracing(engine, numbers, config, before={})
    counts = ConnectionCounts()
    logins = Logins(
        engine,
        log,
        wall_ns=WALL_CLOCK.login_time_ns,
        user_counts=UserCounts(int.from_bytes(entropy[-_ROUTER_ID_BYTES:])),
    )
    connect_handler = ConnectHandler(
        engine=engine,
        logins=logins,
        config=config,
        numbers=numbers,
        permission_cache=PermissionCache(),
        counts=counts,
        log=log,
    )
    fd = plan.sockets.get(NATS_LISTENER)
    if fd is not None and accepts_during_startup(plan.options):
        engine.add_listener(os.dup(fd), connect_handler.engine_listener(ListenerKind.CLIENT))
    return RouterCore(
        log=log,
        router_number=plan.router_number,
        compile=compile,
        templates=templates,
        numbers=numbers,
        counts=counts,
        engine=engine,
        imports=imports,
        logins=logins,
        connect_handler=connect_handler,
    )
