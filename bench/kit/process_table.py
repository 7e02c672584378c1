"""Process trees and CPU times from /proc."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterable, Mapping, Sequence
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
    total = 0.0
    for pid in pids:
        # Linux's ID of a process's CPU clock. The 10 ms ticks in /proc are too coarse for a short run.
        with contextlib.suppress(OSError):
            total += time.clock_gettime(~pid << 3 | 2)
    return total


def cpu_seconds_by_thread(pids: Iterable[int]) -> dict[Path, float]:
    """Return the CPU time of each running thread of the processes, by its directory in /proc."""
    seconds = {}
    for pid in pids:
        for schedstat in Path(f"/proc/{pid}/task").glob("*/schedstat"):
            with contextlib.suppress(OSError):  # the thread has exited
                seconds[schedstat.parent] = int(schedstat.read_text().split()[0]) / 1e9
    return seconds


def count_wake_ups(pids: Iterable[int]) -> int:
    """Return how often the running threads of the processes have gone to sleep, each of which takes a wake-up."""
    total = 0
    for status in (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/status")):
        with contextlib.suppress(OSError):  # the thread has exited
            total += int(status.read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])
    return total


def busy_cores(pids: Sequence[int], seconds: float) -> float:
    """Wait for `seconds` and return the average number of cores that the processes used."""
    begin, before = time.monotonic(), cpu_seconds(pids)
    time.sleep(seconds)
    return (cpu_seconds(pids) - before) / (time.monotonic() - begin)


def machine_seconds() -> float:
    """Return the machine's busy CPU time, including kernel and steal time."""
    user, nice, system, _idle, _iowait, *interrupts_and_steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + sum(interrupts_and_steal)) / os.sysconf("SC_CLK_TCK")


def disk_read_bytes(pids: Iterable[int]) -> int:
    """Return how much the processes have read from disk rather than from the page cache."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("read_bytes:"))


def disk_written_bytes(pids: Iterable[int]) -> int:
    """Return how much the processes have written to files, including what is still only in the page cache."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


def resident_bytes(pids: Iterable[int]) -> int:
    """Return the total resident set size of the processes, which is much cheaper to read than their PSS."""
    return os.sysconf("SC_PAGESIZE") * sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids)


def proportional_bytes(pids: Iterable[int]) -> int:
    """Return the total proportional set size (PSS) of the processes, which counts a page that they share once."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
    return 1024 * sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
