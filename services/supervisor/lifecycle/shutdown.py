"""The shutdown sequence of a node's roles.

First all routers close their listeners, so that a closed client cannot return, and end their MQTT sessions, because
storing a will needs JetStream. Then the roles are stopped in stages, and each stage exits before the next begins.
A role that exceeds its grace period is killed.
A forced shutdown kills all roles immediately.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from natsfleet.supervisor.node.roles import RoleSpec

CLOSE_TIMEOUT_NS: Final = 1_000_000_000
"""Time for the routers to close their listeners, on a node without MQTT."""
RELEASE_TIMEOUT_NS: Final = 3_000_000_000
"""Time for the routers to end their MQTT sessions. The sessions that remain are treated like those of a crashed router."""


class RequestStop(Struct, frozen=True, kw_only=True):
    """Request that a role stop within `grace_ns`."""

    role: str
    grace_ns: int


class Kill(Struct, frozen=True, kw_only=True):
    """Kill a role whose grace period is over."""

    role: str


class Shutdown:
    """A shutdown in progress. Call `step` whenever a role exits or a deadline passes.

    The stages begin once the roles in `releasing` have prepared for the stop, or at `release_deadline_ns`.
    """

    def __init__(
        self, specs: Mapping[str, RoleSpec], *, releasing: Iterable[str] = (), release_deadline_ns: int = 0
    ) -> None:
        self._specs = specs
        self._deadlines: dict[str, int] = {}
        self._killed: set[str] = set()
        self._forced = False
        self._releasing = set(releasing)
        self._release_deadline_ns = release_deadline_ns

    def on_released(self, role: str) -> None:
        self._releasing.discard(role)

    def force(self) -> None:
        """Skip all remaining grace periods."""
        self._forced = True

    def step(self, running: frozenset[str], *, now_ns: int) -> list[RequestStop | Kill]:
        """Return the next actions for the roles still running. Each role gets at most one stop request and one kill."""
        self._releasing &= set() if self._forced or now_ns >= self._release_deadline_ns else running
        if not running or self._releasing:
            return []
        actions: list[RequestStop | Kill] = []
        stage = min(self._specs[role].stop_stage for role in running)
        for role in sorted(running):
            spec = self._specs[role]
            if role not in self._deadlines and not self._forced and spec.stop_stage == stage:
                self._deadlines[role] = now_ns + spec.stop_grace_ns
                actions.append(RequestStop(role=role, grace_ns=spec.stop_grace_ns))
            deadline = self._deadlines.get(role)
            if role not in self._killed and (self._forced or (deadline is not None and now_ns >= deadline)):
                self._killed.add(role)
                actions.append(Kill(role=role))
        return actions

    def next_deadline_ns(self, running: frozenset[str]) -> int | None:
        """Return the earliest grace deadline of a running role, if any."""
        if self._releasing:
            return self._release_deadline_ns
        return min(
            (deadline for role, deadline in self._deadlines.items() if role in running and role not in self._killed),
            default=None,
        )
