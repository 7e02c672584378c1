"""How long fault tests go on: seconds as part of all tests, minutes with `FAULT_CYCLES`."""

from __future__ import annotations

import os


def cycles(few: int) -> int:
    """How often a test repeats what it does to the servers: `few` times, or as often as `FAULT_CYCLES` says."""
    return max(few, int(os.environ.get("FAULT_CYCLES") or 0))


def is_long_run() -> bool:
    """Whether tests use their full sizes and durations, as under `make faults`."""
    return cycles(0) > 0
