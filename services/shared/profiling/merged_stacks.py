"""Merges native stack samples with Python stacks.

Each main-thread sample carries an ID, for which the Python signal handler later records the Python stack. That stack
replaces the interpreter's eval loop and its callers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from natsfleet.shared.profiling.pprof import Function, Location, Sample

Row: TypeAlias = tuple[str, bool, int, list[int], int, int]
"""Thread name, is main thread, Python stack ID, location indexes, sample count, nanoseconds."""

INTERPRETER: Final = ("_PyEval_EvalFrame", "_PyEval_Vector", "_TAIL_CALL_")
"""Name prefixes of the native functions that execute Python code."""


def merge_samples(
    rows: Iterable[Row], locations: Sequence[Sequence[Function]], python_stacks: Mapping[int, Sequence[Function]]
) -> list[Sample]:
    """Merge the stacks, sum identical ones, and label each with its thread."""
    known: list[Location] = [tuple(location) for location in locations]
    sums: dict[tuple[str, tuple[Location, ...]], list[int]] = {}
    for thread, is_main, stack_id, indexes, count, spent_ns in rows:
        stack = [known[index] for index in indexes]
        if is_main and stack_id in python_stacks:
            stack = [*_native_frames(stack), *((function,) for function in python_stacks[stack_id])]
        total = sums.setdefault((thread, tuple(stack)), [0, 0])
        total[0] += count
        total[1] += spent_ns
    return [
        Sample(stack=stack, values=(count, spent_ns), labels={"thread": thread})
        for (thread, stack), (count, spent_ns) in sums.items()
    ]


def format_threads(rows: Iterable[Row], locations: Sequence[Sequence[Function]]) -> str:
    """Format each thread's native stack, innermost frame first."""
    parts = []
    for thread, _, _, indexes, _, _ in rows:
        calls = (f"  {name} {file}:{line}\n" for index in indexes for name, file, line in locations[index])
        parts.append(f"native thread {thread}:\n{''.join(calls)}")
    return "\n".join(sorted(parts))


def _native_frames(stack: Sequence[Location]) -> Sequence[Location]:
    """Return the frames called from the innermost interpreter frame."""
    for index, location in enumerate(stack):
        if any(name.startswith(INTERPRETER) for name, _, _ in location):
            return stack[:index]
    return stack
