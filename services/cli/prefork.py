"""Fork the router early, so that it imports its modules while this process loads the configuration.

Modules that both processes need are imported before the fork. On an idle two-core machine, preforking cuts the time to
the first client connection by a fifth. The decision is a guess based on the raw arguments; a wrong guess only costs a
child process that exits with this one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from natsfleet.shared.process.spawn import ForkedRole

EXIT_EARLY_FLAGS: Final = frozenset(("v", "version", "h", "help", "help_tls", "t", "test_reload", "sl", "signal"))
"""Flags, plus the commands `version` and `help`, that exit without starting a node."""

PRELOADED_MODULES: Final = ("json", "natsfleet.shared.identity.nkeys", "natsfleet.shared.process.plan_transfer")
"""Modules used by both the supervisor and the router. Importing them again in another process costs 10 ms."""


def will_start_node(arguments: Sequence[str]) -> bool:
    """Guess from the arguments whether a node will be started."""
    names = {argument.lstrip("-").partition("=")[0] for argument in arguments}
    return not names & EXIT_EARLY_FLAGS


def prefork_roles(*roles: str) -> dict[str, ForkedRole]:
    """Fork the named roles. Each child waits for its `RolePlan`."""
    from importlib import import_module

    for module in PRELOADED_MODULES:
        import_module(module)
    from natsfleet.supervisor.lifecycle.role_process import fork
    from natsfleet.supervisor.node.roles import ROLES

    return {role.name: fork(role) for role in ROLES if role.name in roles}
