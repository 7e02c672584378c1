"""What `bench/compare` needs from a JetStream workload."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from bench.comparison.rounds import Schedule
from bench.jetstream.deployment import Deployment


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """The servers of one side and the schedule of the run."""

    deployment: Deployment
    schedule: Schedule

    def count(self, per_second: int) -> int:
        """Return the size of a counted round, which is the same for both sides, given a typical rate at R1."""
        return max(1, round(per_second * self.schedule.seconds / self.deployment.replicas))


class Workload(Protocol):
    """A load whose servers may already have run other workloads."""

    def prepare(self, setting: Setting) -> None:
        """Create what the rounds need."""

    def measure(self, setting: Setting, number: int) -> dict[str, float]:
        """Run round `number` against server `number` and return its metrics.

        Leaders stay where they are, so rotating the server keeps the median from depending on where they were elected.
        """
