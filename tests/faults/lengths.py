"""Duration of the fault tests: seconds by default, minutes with `FAULT_CYCLES`."""

from __future__ import annotations

import os


def cycles(minimum: int) -> int:
    """Return the number of faults to inject: `FAULT_CYCLES`, but at least `minimum`."""
    return max(minimum, int(os.environ.get("FAULT_CYCLES") or 0))


def is_long_run() -> bool:
    """Return whether tests use their full sizes and durations, as under `make faults`."""
    return cycles(0) > 0
