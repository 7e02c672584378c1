"""Counts the internal errors and long steps of a node's roles in its first router, which reports them in `NODEZ`."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.harms import RouterHarms
from natsfleet.shared.config.options.node import needs_resolver_role
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE, RESOLVER_ROLE, ROUTER_ROLE, RolePlan
from natsfleet.shared.process.stall_detector import StepCount
from natsfleet.shared.system.reports import LongSteps
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import INTERNAL_ERRORS, LONG_STEPS

INTERNAL_ERRORS_TAG: Final = (1 << 15) - 3
LONG_STEPS_TAG: Final = (1 << 15) - 4
ROLE_USAGE_TAG: Final = (1 << 15) - 5
_PAYLOAD: Final = re.compile(r"(\w+) (\w+) ([01]) (\d{1,18})", re.ASCII)


class InternalErrorCounts:
    """All routers count as one role. The monitor counts its own errors, because it may have no link to a router."""

    def __init__(self, plan: RolePlan, harms: RouterHarms) -> None:
        self._harms = harms
        self._is_first = plan.router_number == 1
        # Each count starts at zero, so that Prometheus sees the first error as an increase.
        self._counts = {ROUTER_ROLE: 0}
        if plan.options.jetstream is not None:
            self._counts[JETSTREAM_ROLE] = 0
        if needs_resolver_role(plan.options):
            self._counts[RESOLVER_ROLE] = 0

    def start(self, client: SystemClient, account: int, log: Logger) -> None:
        """Receive the reports of the other roles, or on another router send this one's."""
        if self._is_first:
            client.subscribe(account=account, subject=INTERNAL_ERRORS, tag=INTERNAL_ERRORS_TAG)
            log.on_internal_error = lambda: self._count(ROUTER_ROLE)
        else:
            subject, body = INTERNAL_ERRORS.encode(), ROUTER_ROLE.encode()
            log.on_internal_error = lambda: client.publish(account=account, subject=subject, body=body)

    def on_message(self, event: Delivery) -> None:
        self._count(event.payload.decode(errors="replace"))

    def by_role(self) -> dict[str, int]:
        return dict(self._counts)

    def _count(self, role: str) -> None:
        if role in self._counts:
            self._counts[role] += 1
            self._harms.add("internal_error", f"the {role}")


class LongStepCounts:
    """All routers count as one role."""

    def __init__(self, plan: RolePlan) -> None:
        self._is_first = plan.router_number == 1
        self._send: Callable[[bytes], None] = self.on_payload
        threads = {ROUTER_ROLE: ["control_plane", "forwarding"]}
        if plan.options.jetstream is not None:
            threads[JETSTREAM_ROLE] = ["control_plane", "forwarding", "stream_worker"]
        if needs_resolver_role(plan.options):
            threads[RESOLVER_ROLE] = ["control_plane"]
        # Each count starts at zero, so that Prometheus sees the first step as an increase.
        self._totals = {(role, name): LongSteps(role, name, 0, 0.0) for role in threads for name in threads[role]}

    def start(self, client: SystemClient, account: int) -> None:
        """Receive the reports of the other roles, or on another router send this one's."""
        if self._is_first:
            client.subscribe(account=account, subject=LONG_STEPS, tag=LONG_STEPS_TAG)
        else:
            self._send = lambda body: client.publish(account=account, subject=LONG_STEPS.encode(), body=body)

    def count_own(self, count: StepCount) -> None:
        self._send(count.encode(ROUTER_ROLE))

    def on_payload(self, payload: bytes) -> None:
        """Add what `StepCount.encode` has written, and ignore anything else."""
        if (found := _PAYLOAD.fullmatch(payload.decode(errors="replace"))) is None:
            return
        role, thread, steps, duration_ns = found.groups()
        if (old := self._totals.get((role, thread))) is not None:
            duration_s = old.duration_s + int(duration_ns) / 1e9
            self._totals[role, thread] = LongSteps(role, thread, old.steps + int(steps), duration_s)

    def totals(self) -> list[LongSteps]:
        return list(self._totals.values())
