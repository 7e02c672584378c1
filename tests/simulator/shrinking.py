"""Removes the steps that a failure does not need."""

from __future__ import annotations

import re
import sys
from dataclasses import replace

from tests.simulator.runs import Result, run_script


def classify(result: Result) -> str:
    """Return the first line of the first failure without its numbers, or an empty string for a run that has passed."""
    return re.sub(r"\d+", "", result.failures[0].partition("\n")[0]) if result.failures else ""


def shrink(failed: Result) -> Result:
    """Return a run that fails in the same way, and from which no single step can be removed."""
    size = max(len(failed.script.steps) // 2, 1)
    while True:
        before, start = failed, 0
        while start < len(steps := failed.script.steps):
            attempt = run_script(replace(failed.script, steps=steps[:start] + steps[start + size :]))
            if classify(attempt) == classify(failed):
                failed = attempt
                print(f"{len(failed.script.steps)} step(s) still fail.", file=sys.stderr)
            else:
                start += size
        if size == 1 and failed is before:
            return failed
        size = max(size // 2, 1)
