"""The startup steps that can fail: planning the node, opening its listeners and writing the pid file.

The first failure aborts startup with the same message that nats-server logs.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.files.git_commit import read_git_commit
from natsfleet.shared.net.listeners import Listener, ListenError, ListenOptions, open_listener
from natsfleet.shared.role_link.fd_passing import make_rendezvous
from natsfleet.supervisor.node.plan import ListenerSpec, NodePlan, PlanError, plan_node
from natsfleet.supervisor.node.roles import ACCEPTS_LINKS, RoleSpec
from natsfleet.supervisor.node.state import Node, Rendezvous


class StartError(Exception):
    """The node cannot start. The message is logged as `[FTL]`."""


def open_node(
    options: Options,
    *,
    roles: tuple[RoleSpec, ...],
    program: str,
    argv: tuple[str, ...],
    started_ns: int,
    is_separate: bool,
) -> Node:
    """Open the node's listeners and write the pid file. Raises StartError."""
    try:
        plan = plan_node(options, roles=roles)
    except PlanError as error:
        raise StartError(str(error)) from error
    listeners = {listener.name: _open_listener(listener) for listener in plan.listeners}
    # A start that fails because the node already runs must leave that node's pid file alone.
    if options.pid_file:
        try:
            write_pid_file(options.pid_file)
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            text = f"Could not write pidfile: open {options.pid_file}: {reason[:1].lower()}{reason[1:]}"
            raise StartError(text) from error
    return Node(
        plan=plan,
        listeners=listeners,
        extra_router_listeners={
            role.name: _open_shared_listeners(role, plan, listeners) for role in plan.roles if role.number > 1
        },
        rendezvous={role.number: Rendezvous(*make_rendezvous()) for role in plan.roles if role.link == ACCEPTS_LINKS},
        is_separate=is_separate,
        program=program,
        argv=argv,
        pid=os.getpid(),
        started_ns=started_ns,
        commit=read_git_commit(),
        client_counts=open_client_counts(plan),
    )


def open_client_counts(plan: NodePlan) -> int | None:
    """Return the descriptor of a new file in which the routers count their clients, unless the node has only one."""
    routers = max(role.number for role in plan.roles)
    if routers < 2:
        return None
    from natsfleet.shared.process.client_counts import create_client_counts  # lazy: most nodes have one router

    return create_client_counts(routers)


def _open_shared_listeners(role: RoleSpec, plan: NodePlan, first: Mapping[str, Listener]) -> dict[str, Listener]:
    """Open an additional router's sockets on the shared client ports. The kernel balances connections across them."""
    shared = (spec for spec in plan.listeners if spec.name in role.listeners)
    return {spec.name: _bind(spec, port=first[spec.name].port, listen_options=spec.listen_options) for spec in shared}


def write_pid_file(path: str) -> None:
    """Write this process's pid in decimal, with no trailing newline. Raises OSError."""
    with open(path, "w", encoding="ascii") as file:
        file.write(str(os.getpid()))


def _open_listener(spec: ListenerSpec) -> Listener:
    port = spec.port
    if spec.listen_options.reuse_port:
        # A socket that shares its port would not detect a conflict with another program, so check first that the port
        # is free. The probe does not listen, because closing it would reset a client that has connected meanwhile.
        probe = _bind(spec, port=port, listen_options=ListenOptions(deferred=True))
        os.close(probe.fd)
        port = probe.port
    return _bind(spec, port=port, listen_options=spec.listen_options)


def _bind(spec: ListenerSpec, *, port: int, listen_options: ListenOptions) -> Listener:
    try:
        return open_listener(name=spec.name, host=spec.host, port=port, options=listen_options)
    except ListenError as error:
        raise StartError(spec.format_error(str(error))) from error
