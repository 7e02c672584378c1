"""Track which roles have yet to apply a configuration reload.

A reload is only logged and acknowledged once it is in effect. A dead or unresponsive role delays that by at most
`RELOAD_TIMEOUT_NS`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from services.shared.telemetry.log import Level

RELOAD_TIMEOUT_NS: Final = 2_000_000_000
"""How long to wait for the roles before treating a reload as complete."""


Requester = Callable[[str], None]
"""Is told the error of the reload that it has asked for, or an empty string."""


class PendingReload:
    """A reload that `roles` must apply by `deadline_ns`. `loaded_at_ns` identifies the reload."""

    __slots__ = ("_pending_roles", "deadline_ns", "level", "line", "loaded_at_ns", "requester")

    def __init__(
        self,
        *,
        roles: Iterable[str],
        line: str,
        loaded_at_ns: int,
        now_ns: int,
        requester: Requester | None = None,
        level: Level = "INF",
    ) -> None:
        self._pending_roles = set(roles)
        self.line = line
        self.level: Level = level
        self.loaded_at_ns = loaded_at_ns
        self.deadline_ns = now_ns + RELOAD_TIMEOUT_NS
        self.requester = requester

    def on_applied(self, role: str, *, loaded_at_ns: int) -> None:
        """Record that a role has applied the reload identified by `loaded_at_ns`."""
        if loaded_at_ns == self.loaded_at_ns:
            self._pending_roles.discard(role)

    def on_role_exit(self, role: str) -> None:
        """Stop waiting for a role that exited. It will be restarted with the new options."""
        self._pending_roles.discard(role)

    def is_complete(self, *, now_ns: int) -> bool:
        """Return whether every role has applied the reload or the deadline has passed."""
        return not self._pending_roles or now_ns >= self.deadline_ns
