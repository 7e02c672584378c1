"""Fork a role's process from its `RoleSpec`."""

from __future__ import annotations

from services.shared.process.spawn import ForkedRole, fork_role
from services.supervisor.node.roles import RoleSpec


def fork(spec: RoleSpec) -> ForkedRole:
    """Fork a process that imports the role's module and waits for its plan."""
    return fork_role(module=spec.module, comm=spec.comm, title=f"natsfleet: {spec.name}")
