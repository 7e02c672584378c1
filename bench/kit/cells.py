"""The cells of the benchmarks of shapes. This module does no I/O."""

from __future__ import annotations

from msgspec import Struct

EXTRA_WAIT_MAX_S = 0.050
FILL = "fill"
_PROBLEM_CHARACTERS_MAX = 400


class Figures(Struct, frozen=True, kw_only=True):
    """What an operation cost. The time, the CPU and the bytes written are per repetition.

    `cpu_noise_s` is how far `cpu_s` may be off, because the cost of the other account's requests varies.
    `login_wait_s` is the longest wait of a new login, if the benchmark probes logins.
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
    login_wait_s: float = 0.0
    fsync_s: float = 0.0
    elections: tuple[str, ...] = ()
    long_steps: tuple[str, ...] = ()
    is_still_busy: bool = False


class Cell(Struct, frozen=True, kw_only=True):
    """One operation on one shape and one server. A cell with a `problem` is not a result, even if it has figures."""

    shape: str
    scale: float
    replicas: int | None = None
    operation: str
    server: str
    figures: Figures | None
    problem: str = ""
    misses: tuple[str, ...] = ()

    @property
    def result(self) -> Figures | None:
        """The figures, if the operation succeeded."""
        return None if self.problem else self.figures


def describe_failure(failure: Exception) -> str:
    """Return the `problem` of a cell that has failed."""
    kind = "timeout" if isinstance(failure, TimeoutError) else "error"
    return f"{kind}: {' '.join(str(failure).split())}"[:_PROBLEM_CHARACTERS_MAX]
