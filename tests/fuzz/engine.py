"""Hands accepted options and logins to an engine, as the router does."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.auth.result import ConnectionLimits, effective_limits
from natsfleet.router.config.compiler import compile_router_config, initial_advertised_cluster
from natsfleet.router.config.tracing import install_tracing
from natsfleet.router.connections.connect_handler import UNAUTHENTICATED, RouterConfig
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.limits import payload_limit, subscription_limit
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.telemetry.log import Logger
from tests.fuzz.keys import NOW_S
from tests.kit.stepped_engine import SteppedEngine

IDENTITY: Final = Identity(server_id="N" * 56, server_name="fuzz", xkey="")
SILENT_LOG: Final = Logger(lambda level, text, about: None)


def start_engine(options: Options) -> SteppedEngine:
    return SteppedEngine(options)


def install(options: Options) -> RouterConfig:
    """Compile the options, and install their accounts and users in a new engine."""
    config = compile_router_config(
        options,
        identity=IDENTITY,
        ports={},
        synthetic_secret="unusable",
        git_commit="",
        advertised=initial_advertised_cluster(options, IDENTITY),
    )
    engine, numbers, directory = start_engine(options), AccountNumbers(), config.directory
    for name, mappings in config.mappings.items():
        engine.install_account(numbers.number(name), mappings)
    installer = ImportInstaller(engine, numbers, server_name=options.server_name, log=SILENT_LOG, wall_s=lambda: NOW_S)
    installer.install(before={}, after=config.imports)
    install_tracing(engine, numbers, config, before={})
    for account in directory.accounts.values():
        admit(engine, None, effective_limits(account, directory))
    for user in (*directory.users.values(), *directory.nkeys.values()):
        admit(engine, user.permissions, effective_limits(directory.accounts[user.account], directory, user))
    for listener, interval_ns in config.ping_interval_ns.items():
        policy = directory.listeners.get(listener)
        timeout_ns = (policy and policy.auth_timeout_ns) or 0
        engine.open(
            replace(UNAUTHENTICATED, cid=engine.next_cid(), ping_interval_ns=interval_ns, auth_timeout_ns=timeout_ns)
        )
    return config


def admit(engine: SteppedEngine, permissions: Permissions | None, limits: ConnectionLimits) -> None:
    handover = replace(
        UNAUTHENTICATED,
        cid=engine.next_cid(),
        permissions=permissions and compile_permissions(permissions),
        payload_max=payload_limit(limits.max_payload_bytes),
        subs_max=subscription_limit(limits.max_subscriptions),
        auth_timeout_ns=None,
    )
    engine.open(handover)
