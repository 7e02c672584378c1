"""The figures of a `bench/compare` case, as the documentation shows them. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct

from bench.comparison.results import BACKGROUND_CORES, GENERATOR_BOUND_CORES, ratio
from bench.comparison.table import format_rate
from bench.kit.markdown import MISSING, format_figure


class Side(Struct, frozen=True, kw_only=True):
    """One server's medians. A case has only some of them."""

    per_second: float | None = None
    cpu_s_per_million: float | None = None
    busiest_thread_us: float | None = None
    p50_us: float | None = None
    memory_mib: float | None = None
    bytes_per_connection: float | None = None
    startup_ms: float | None = None
    idle_cpu_ms: float | None = None
    generator_busy: float = 0.0
    others_busy: float = 0.0
    errors: tuple[str, ...] = ()


class Result(Struct, frozen=True, kw_only=True):
    """A row of `bench/compare --json`."""

    case: str
    ours: Side
    theirs: Side

    @property
    def marks(self) -> str:
        """The signs that qualify this case's ratios. The documentation explains them."""
        sides = self.ours, self.theirs
        applies = {
            "\\*": any(side.generator_busy >= GENERATOR_BOUND_CORES for side in sides),
            "†": bool(self.theirs.errors),
            "‡": any(side.others_busy >= BACKGROUND_CORES for side in sides),
        }
        return "".join(mark for mark, is_set in applies.items() if is_set)


class Figure(Struct, frozen=True):
    """A quantity of a case. Only a rate is better when it is higher."""

    read: Callable[[Side], float | None]
    unit: str
    read_theirs: Callable[[Side], float | None] | None = None
    """What nats-server's value is, if it is another quantity."""

    def ratio(self, result: Result) -> float | None:
        """Return natsfleet's value over nats-server's."""
        return ratio(self.read(result.ours), self._read_theirs(result))

    def format_ratio(self, result: Result) -> str:
        """Format `ratio`."""
        return MISSING if (value := self.ratio(result)) is None else format_figure(value)

    def format_ours(self, result: Result) -> str:
        """Format natsfleet's value with its unit."""
        return self._format_value(self.read(result.ours))

    def format_theirs(self, result: Result) -> str:
        """Format nats-server's value with its unit."""
        return self._format_value(self._read_theirs(result))

    def _read_theirs(self, result: Result) -> float | None:
        read = self.read_theirs or self.read
        return read(result.theirs)

    def _format_value(self, value: float | None) -> str:
        if value is None:
            return MISSING
        return (format_rate(value) if self is RATE else format_figure(value)) + self.unit


RATE = Figure(lambda side: side.per_second, "/s")
CPU = Figure(lambda side: side.cpu_s_per_million, " µs")
MEMORY = Figure(lambda side: side.memory_mib, " MiB")
IDLE_CPU = Figure(lambda side: side.idle_cpu_ms, " ms/s")
FIGURES: Mapping[str, Figure] = {
    "rate": RATE,
    "CPU per operation": CPU,
    "busiest thread": Figure(lambda side: side.busiest_thread_us, " µs", read_theirs=CPU.read),
    "median latency": Figure(lambda side: side.p50_us, " µs"),
    "memory": MEMORY,
    "memory per connection": Figure(lambda side: side.bytes_per_connection, " B"),
    "time until INFO": Figure(lambda side: side.startup_ms, " ms"),
    "idle CPU": IDLE_CPU,
}
"""By the name that a table's column `Figure` has for them."""
