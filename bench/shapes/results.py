"""The cells of the benchmark, and the lines that natsfleet's cells must keep. This module does no I/O."""

from __future__ import annotations

from msgspec import Struct

EXTRA_WAIT_MAX_S = 0.050
PREFIX_LOOKUP_CPU_SHARE_MAX = 0.5
RESTART = "restart-after-kill"


class Figures(Struct, frozen=True, kw_only=True):
    """What an operation cost. The time, the CPU and the bytes written are per repetition.

    `cpu_noise_s` is how far `cpu_s` may be off, because the cost of the other account's requests varies.
    `fsync_s` is the longest fsync of another process on the same disk. It excuses no wait, but may explain one.
    `elections` names the kinds of Raft group that had one, except for those that the operation asked for.
    `long_steps` holds what the stall detector logged meanwhile.
    """

    repetitions: int
    seconds: float
    cpu_s: float
    cpu_noise_s: float
    written_bytes: float
    memory_bytes: int
    wait_s: float
    idle_wait_s: float
    fsync_s: float = 0.0
    elections: tuple[str, ...] = ()
    long_steps: tuple[str, ...] = ()
    is_still_busy: bool = False


class Cell(Struct, frozen=True, kw_only=True):
    """One operation on one shape and one server. A cell with a `problem` is not a result, even if it has figures."""

    shape: str
    scale: float
    replicas: int
    operation: str
    server: str
    figures: Figures | None
    problem: str = ""
    misses: tuple[str, ...] = ()

    @property
    def result(self) -> Figures | None:
        """The figures, if the operation succeeded."""
        return None if self.problem else self.figures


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
