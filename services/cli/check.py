"""`-t`: the checks of startup that depend only on the configuration. Nothing is created, bound or dialed."""

from __future__ import annotations

import os
from importlib import import_module
from itertools import combinations
from typing import Final

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.validation import validate_options
from natsfleet.shared.process.node_identity import make_identity
from natsfleet.shared.process.role_plan import ROUTER_ROLE, RolePlan
from natsfleet.supervisor.node.plan import NodePlan, PlanError, plan_node
from natsfleet.supervisor.node.roles import RoleSpec

_ALL_INTERFACES: Final = frozenset(("", "0.0.0.0", "::"))


def check_startup(options: Options, *, roles: tuple[RoleSpec, ...]) -> None:
    """Raise ValidationError if these roles would not start with the options."""
    try:
        plan = plan_node(options, roles=roles)
    except PlanError as error:
        raise ValidationError(str(error)) from None
    validate_options(options)
    _check_distinct_addresses(plan)
    if any(role.name == ROUTER_ROLE for role in plan.roles):
        _check_router(options, plan)
    _check_http_tls(options)
    if options.fleet.declarations or options.fleet.edge:
        _check_declarations(options)


def check_startup_in_child(options: Options, *, roles: tuple[RoleSpec, ...]) -> None:
    """Like `check_startup`, for a process that forks roles later and therefore must not load the engine."""
    read_end, write_end = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            check_startup(options, roles=roles)
        except BaseException as error:  # The same exception would end the role at each start.
            prefix = "" if isinstance(error, ValidationError) else f"a role would fail with {type(error).__name__}: "
            with open(write_end, "w", encoding="utf-8", errors="backslashreplace") as pipe:
                pipe.write(f"{prefix}{error}")
        finally:
            os._exit(0)
    os.close(write_end)
    with open(read_end, encoding="utf-8") as pipe:
        message = pipe.read()
    os.waitpid(pid, 0)
    if message:
        raise ValidationError(message)


def _check_http_tls(options: Options) -> None:
    """Load the blocks that `ssl` uses instead of the engine."""
    from natsfleet.shared.net.https import ServerContexts, build_client_context

    try:
        if options.https_port and options.tls is not None:
            ServerContexts(options.tls)
        if options.fleet.account_server is not None and options.fleet.account_server.tls is not None:
            ServerContexts(options.fleet.account_server.tls, verify=options.fleet.account_server.tls.verify)
        if options.fleet.http_api is not None and options.fleet.http_api.tls is not None:
            ServerContexts(options.fleet.http_api.tls, verify=options.fleet.http_api.tls.verify)
        if options.operators.url and options.operators.url_tls is not None:
            build_client_context(options.operators.url_tls)
    except (OSError, ValueError) as error:
        raise ValidationError(str(error)) from None


def _check_declarations(options: Options) -> None:
    try:
        # Imported by name, like a role.
        checks = import_module("natsfleet.jetstream_node.declarations.checks")
        checks.check_options(options)
    except ValueError as error:
        raise ValidationError(str(error)) from None


def _check_distinct_addresses(plan: NodePlan) -> None:
    for first, second in combinations(plan.listeners, 2):
        shares_host = first.host == second.host or not _ALL_INTERFACES.isdisjoint((first.host, second.host))
        if shares_host and first.port == second.port > 0:
            raise ValidationError(f"the {first.name} and {second.name} listeners both use port {first.port}")


def _check_router(options: Options, plan: NodePlan) -> None:
    role_plan = RolePlan(
        role=ROUTER_ROLE,
        options=options,
        identity=make_identity(server_name=options.server_name),
        sockets={},
        ports={listener.name: max(listener.port, 1) for listener in plan.listeners},
        node_pid=0,
        started_ns=0,
    )
    try:
        # Imported by name, like a role. It loads the engine, which is safe because this process never forks.
        import_module("natsfleet.router.dry_run").check_plan(role_plan)
    except ValueError as error:
        raise ValidationError(str(error)) from None
