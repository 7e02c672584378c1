"""Aligns the periodic tasks of a role, because on an idle node each wakeup costs more than the tasks do."""

from __future__ import annotations

import trio


def find_next_tick(interval_s: float) -> float:
    """Return the next multiple of `interval_s` on trio's clock."""
    return (trio.current_time() // interval_s + 1) * interval_s


async def wait_for_tick(interval_s: float) -> None:
    """Sleep for at most `interval_s`, and wake together with the other tasks that are due then."""
    await trio.sleep_until(find_next_tick(interval_s))


def deadline_after(duration_ns: int) -> float:
    """Return a deadline on trio's clock for a time on another clock. A negative duration gives one that has passed."""
    return trio.current_time() + duration_ns / 1e9
