"""Process trees and CPU times from /proc."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessStat:
    """Selected fields of /proc/PID/stat."""

    pid: int
    parent: int
    cpu_ticks: int


def parse_stat(text: str) -> ProcessStat:
    """Parse /proc/PID/stat, whose name field may contain spaces and parentheses.

    Raise ValueError if it is malformed.
    """
    head, separator, tail = text.rpartition(")")
    fields = tail.split()
    if not separator or len(fields) < 13:
        raise ValueError(f"malformed /proc/PID/stat line: {text!r}")
    return ProcessStat(
        pid=int(head.split("(", 1)[0]),
        parent=int(fields[1]),
        cpu_ticks=int(fields[11]) + int(fields[12]),
    )


def descendants(root: int, stats: Iterable[ProcessStat]) -> tuple[int, ...]:
    """Return `root` and its descendants, sorted, or nothing if `root` does not exist."""
    children: dict[int, list[int]] = {}
    present = set()
    for stat in stats:
        present.add(stat.pid)
        children.setdefault(stat.parent, []).append(stat.pid)
    if root not in present:
        return ()
    found = {root}
    stack = [root]
    while stack:
        for child in children.get(stack.pop(), ()):
            if child not in found:
                found.add(child)
                stack.append(child)
    return tuple(sorted(found))


def read_all() -> Mapping[int, ProcessStat]:
    """Return all readable processes by PID."""
    table = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            stat = parse_stat((entry / "stat").read_text())
        except (OSError, ValueError):
            continue  # the process exited meanwhile
        table[stat.pid] = stat
    return table


def process_tree(root: int) -> tuple[int, ...]:
    """Return `root` and its running descendants."""
    return descendants(root, read_all().values())


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the total CPU time of the processes that are still running."""
    table = read_all()
    ticks = sum(table[pid].cpu_ticks for pid in pids if pid in table)
    return ticks / os.sysconf("SC_CLK_TCK")


def proportional_bytes(pids: Iterable[int]) -> int:
    """Return the total proportional set size (PSS) of the processes, which counts a page that they share once."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
    return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
