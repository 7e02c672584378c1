"""Measures work as a number of function calls, which does not depend on the machine's load."""

from __future__ import annotations

import sys
from collections.abc import Callable

from natsfleet.shared.process.garbage import gc_paused


def count_calls(action: Callable[[], object]) -> int:
    """Return how many functions Python code calls, and how often generators resume, while `action` runs."""
    calls = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    previous = sys.getprofile()
    with gc_paused():  # A collection would call the finalizers and callbacks that other tests have left.
        sys.setprofile(count)
        try:
            action()
        finally:
            sys.setprofile(previous)
    return calls
