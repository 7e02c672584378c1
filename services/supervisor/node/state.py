"""The state of a node that is fixed for the supervisor's lifetime.

Each role's plan is built from this state and the current options.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from msgspec import Struct

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.net.listeners import Listener, join_host_port
from natsfleet.shared.process.role_plan import CLIENT_COUNTS, Identity, RolePlan
from natsfleet.shared.role_link.fd_passing import RENDEZVOUS, sibling_rendezvous
from natsfleet.supervisor.node.plan import NodePlan
from natsfleet.supervisor.node.roles import ACCEPTS_LINKS, OPENS_LINKS, RoleSpec


class Rendezvous(Struct, frozen=True):
    """The socket pair used to pass role link descriptors to a router."""

    router_end: int
    role_end: int


class Node(Struct, frozen=True, kw_only=True):
    """A started node.

    `program` is the executable name used in messages and file names; `started_ns` is wall-clock time.

    `rendezvous` is keyed by router number. `extra_router_listeners` holds the sockets of additional routers, by role
    and listener name. `is_separate` means that this supervisor runs only one of the node's roles.
    """

    plan: NodePlan
    listeners: Mapping[str, Listener]
    extra_router_listeners: Mapping[str, Mapping[str, Listener]]
    rendezvous: Mapping[int, Rendezvous]
    is_separate: bool
    program: str
    argv: tuple[str, ...]
    pid: int
    started_ns: int
    commit: str
    forked_uptime_s: float = 0
    client_counts: int | None = None
    """The descriptor of the file in which several routers count their clients."""

    def build_role_plan(self, spec: RoleSpec, *, options: Options, identity: Identity, incarnation: int) -> RolePlan:
        """Build the plan for one incarnation of a role. The descriptor numbers in it are the supervisor's."""
        listeners = {**self.listeners, **self.extra_router_listeners.get(spec.name, {})}
        sockets = {name: listeners[name].fd for name in spec.listeners if name in listeners}
        if spec.link == ACCEPTS_LINKS:
            sockets[RENDEZVOUS] = self.rendezvous[spec.number].router_end
            sockets |= {sibling_rendezvous(lower): self.rendezvous[lower].role_end for lower in range(1, spec.number)}
        elif spec.link == OPENS_LINKS and self.rendezvous:
            sockets[RENDEZVOUS] = self.rendezvous[1].role_end
        if spec.number and self.client_counts is not None:
            sockets[CLIENT_COUNTS] = self.client_counts
        return RolePlan(
            role=spec.name,
            options=options,
            identity=identity,
            sockets=sockets,
            ports={name: listener.port for name, listener in listeners.items()},
            node_pid=self.pid,
            started_ns=self.started_ns,
            forked_uptime_s=self.forked_uptime_s,
            incarnation=incarnation,
            argv=self.argv,
            git_commit=self.commit,
            router_number=max(spec.number, 1),
            is_separate=self.is_separate,
        )

    def forget_clients(self, spec: RoleSpec) -> None:
        """Stop counting the clients of a role that has exited, if it is a router."""
        if spec.number and self.client_counts is not None:
            from natsfleet.shared.process.client_counts import clear_client_count  # lazy: most nodes have one router

            clear_client_count(self.client_counts, spec.number)

    def get_ports(self, spec: RoleSpec) -> dict[str, int]:
        """Return the ports that a role listens on, by listener name."""
        listeners = {**self.listeners, **self.extra_router_listeners.get(spec.name, {})}
        return {name: listeners[name].port for name in spec.listeners if name in listeners}

    def close_listeners(self, names: tuple[str, ...]) -> None:
        """Close the supervisor's descriptors for these listeners. Call this only once for each."""
        for listeners in (self.listeners, *self.extra_router_listeners.values()):
            for name in names:
                listener = listeners.get(name)
                if listener is not None:
                    os.close(listener.fd)

    @property
    def addresses(self) -> dict[str, str]:
        """The configured host of each listener with the port that was actually bound, for logging."""
        return {name: join_host_port(each.host or "0.0.0.0", each.port) for name, each in self.listeners.items()}
