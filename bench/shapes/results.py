"""The figures to report, and the lines that natsfleet's cells must keep. This module does no I/O."""

from __future__ import annotations

from bench.kit.cell_report import Columns
from bench.kit.cells import EXTRA_WAIT_MAX_S, Cell

PREFIX_LOOKUP_CPU_SHARE_MAX = 0.5
RESTART = "restart-after-kill"
COLUMNS = Columns(
    line=("times", "ms", "CPU ms", "KiB written", "memory MiB", "wait ms", "idle ms", "fsync ms", "election"),
    table=("KiB written", "memory MiB", "wait ms", "election"),
)


def find_misses(ours: Cell, theirs: Cell | None, *, is_prefix_lookup: bool) -> tuple[str, ...]:
    """Return the lines that natsfleet's cell misses. Those that compare need nats-server's result."""
    own, other = ours.figures, theirs.result if theirs else None
    missed = {"failed": bool(ours.problem)}
    if own:
        # The other account's own node is down during a restart.
        missed["wait"] = ours.operation != RESTART and own.wait_s - own.idle_wait_s > EXTRA_WAIT_MAX_S
        missed["election"] = bool(own.elections)
    if own and other and not ours.problem:
        least_s, most_s = own.cpu_s - own.cpu_noise_s, other.cpu_s + other.cpu_noise_s
        missed["cpu"] = least_s > most_s
        missed["half-cpu"] = is_prefix_lookup and least_s > most_s * PREFIX_LOOKUP_CPU_SHARE_MAX
        if ours.operation == RESTART and ours.shape == "subjects":
            missed["restart-time"] = own.seconds > other.seconds
            missed["restart-memory"] = own.memory_bytes > other.memory_bytes
    return tuple(line for line, is_missed in missed.items() if is_missed)
