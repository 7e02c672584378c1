"""Waits for a condition by polling."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

POLL_S: Final = 0.003
"""The pause between two looks at a file or a process."""
REQUEST_POLL_S: Final = 0.05
"""The pause between two requests to a server."""


def wait_until(condition: Callable[[], bool], *, within_s: float, poll_s: float = POLL_S) -> bool:
    """Return True as soon as the condition holds, or False when the time is over."""
    deadline = time.monotonic() + within_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(poll_s)
    return True
