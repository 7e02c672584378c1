"""Thread scheduling policies."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

import pytest

from natsfleet.shared.linux.process import schedule_batch, schedule_low_latency


@pytest.mark.parametrize(
    ("schedule", "policy"), [(schedule_low_latency, os.SCHED_OTHER), (schedule_batch, os.SCHED_BATCH)]
)
def test_policy_is_set_without_changing_nice(schedule: Callable[[], None], policy: int) -> None:
    seen: list[tuple[int, int]] = []

    def run() -> None:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))  # Reset any inherited policy.
        seen.append((os.sched_getscheduler(0), os.getpriority(os.PRIO_PROCESS, 0)))
        schedule()
        seen.append((os.sched_getscheduler(0), os.getpriority(os.PRIO_PROCESS, 0)))

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    before, after = seen
    assert before[0] == os.SCHED_OTHER and after == (policy, before[1])
