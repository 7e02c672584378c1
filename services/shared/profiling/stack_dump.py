"""Stack dumps of Python threads and trio tasks."""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Iterator

import trio


def format_stacks() -> str:
    """Format all stacks, innermost frame last. Must be called from a trio task."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    parts = []
    for ident, frame in sys._current_frames().items():
        parts.append(f"thread {names.get(ident, ident)}:\n{''.join(traceback.format_stack(frame))}")
    root = trio.lowlevel.current_root_task()
    for task in _tasks(root) if root is not None else ():
        stack = traceback.StackSummary.extract(task.iter_await_frames())
        parts.append(f"task {task.name}:\n{''.join(stack.format())}")
    return "\n".join(parts)


def _tasks(root: trio.lowlevel.Task) -> Iterator[trio.lowlevel.Task]:
    yield root
    for nursery in root.child_nurseries:
        for task in nursery.child_tasks:
            yield from _tasks(task)
