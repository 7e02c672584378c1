"""What the supervisor knows about the node it runs: facts that hold from its start to its end.

From these and the options in force a role's plan is made.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from msgspec import Struct

from services.shared.config.options.node import Options
from services.shared.runtime.link_passing import RENDEZVOUS, sibling_rendezvous
from services.shared.runtime.role_plan import Identity, RolePlan
from services.supervisor.plan import NodePlan
from services.supervisor.roles import LINKS_FROM, LINKS_TO, RoleSpec


class Rendezvous(Struct, frozen=True):
    """The socket pair over which a router is passed its role links."""

    router_end: int
    role_end: int


class OpenListener(Struct, frozen=True, kw_only=True):
    """A listener of the plan that is open. `address` is the configured host with the real port."""

    fd: int
    port: int
    address: str
    bound_host: str


class Node(Struct, frozen=True, kw_only=True):
    """`program` names the executable in messages and file names; `started_ns` is the wall clock.

    `rendezvous` is by router number. `own_listeners` are those of further routers, by role and name. `is_separate`: this
    supervisor runs only one of the node's roles.
    """

    plan: NodePlan
    listeners: Mapping[str, OpenListener]
    own_listeners: Mapping[str, Mapping[str, OpenListener]]
    rendezvous: Mapping[int, Rendezvous]
    is_separate: bool
    program: str
    argv: tuple[str, ...]
    pid: int
    started_ns: int
    commit: str

    def role_plan(self, spec: RoleSpec, *, options: Options, identity: Identity, incarnation: int) -> RolePlan:
        """What this incarnation of the role is told; the descriptors in it are the supervisor's."""
        listeners = {**self.listeners, **self.own_listeners.get(spec.name, {})}
        sockets = {name: listeners[name].fd for name in spec.listeners if name in listeners}
        if spec.link == LINKS_TO:
            sockets[RENDEZVOUS] = self.rendezvous[spec.number].router_end
            sockets |= {sibling_rendezvous(lower): self.rendezvous[lower].role_end for lower in range(1, spec.number)}
        elif spec.link == LINKS_FROM and self.rendezvous:
            sockets[RENDEZVOUS] = self.rendezvous[1].role_end
        return RolePlan(
            role=spec.name,
            options=options,
            identity=identity,
            sockets=sockets,
            ports={name: listener.port for name, listener in listeners.items()},
            node_pid=self.pid,
            started_ns=self.started_ns,
            incarnation=incarnation,
            argv=self.argv,
            git_commit=self.commit,
            router_number=max(spec.number, 1),
            is_separate=self.is_separate,
        )

    def ports_of(self, spec: RoleSpec) -> dict[str, int]:
        """The ports that a role listens on, by listener."""
        listeners = {**self.listeners, **self.own_listeners.get(spec.name, {})}
        return {name: listeners[name].port for name in spec.listeners if name in listeners}

    def close_listeners(self, names: tuple[str, ...]) -> None:
        """Closes the supervisor's hold on these listeners, once."""
        for listeners in (self.listeners, *self.own_listeners.values()):
            for name in names:
                listener = listeners.get(name)
                if listener is not None:
                    os.close(listener.fd)

    @property
    def addresses(self) -> dict[str, str]:
        """`host:port` by listener, as the log shows it."""
        return {name: listener.address for name, listener in self.listeners.items()}
