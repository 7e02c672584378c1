"""What an operation is, and what it can use while it runs."""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from bench.kit.meter import Meter
from bench.shapes.connection import Connection
from bench.shapes.nodes import GroupKind, Nodes
from bench.shapes.shapes import Shape
from bench.shapes.stream import StreamClient

REPETITIONS_MAX = 1000
_FILL_TIMEOUTS = 10


class Effect(enum.IntEnum):
    """What an operation leaves behind. Operations run in this order."""

    NONE = 0
    """It needs the exact shape, and leaves it as it is."""
    SMALL = 1
    """It adds or removes a few messages, and tolerates the other operations of its kind."""
    LARGE = 2
    """It needs the exact shape. The nodes must be restored after it, as after any operation that fails."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """One run of an operation. `pending` has ack subjects if the shape has unacknowledged messages."""

    stream: StreamClient
    nodes: Nodes
    meter: Meter
    pending: Sequence[str] = ()

    @property
    def shape(self) -> Shape:
        """The contents of the stream."""
        return self.stream.shape

    @property
    def connection(self) -> Connection:
        """The connection of the stream's account."""
        return self.stream.connection

    def allow_fill(self) -> None:
        """Give the connection the time to build the shape."""
        self.connection.allow(self.nodes.timeout_s * _FILL_TIMEOUTS)

    def once(self, action: Callable[[], object], *, elects: Collection[GroupKind] = ()) -> None:
        """Measure one call of `action`, which asks for an election in the groups of `elects`."""
        self._measure(lambda _: action(), 1, elects)

    def repeat(self, action: Callable[[int], object], times: int = REPETITIONS_MAX) -> int:
        """Measure up to `times` calls of `action` with successive numbers, and return how many there were."""
        return self._measure(action, times, ())

    def _measure(self, action: Callable[[int], object], times: int, elects: Collection[GroupKind]) -> int:
        def timed(number: int) -> None:
            if number == 0:
                self.connection.allow(self.nodes.timeout_s)
            action(number)

        calls = self.meter.measure(timed, times=times, elects=elects)
        self.connection.allow(self.nodes.timeout_s)
        return calls


@dataclass(frozen=True, slots=True)
class Operation:
    """`run` prepares, measures exactly once with its Trial, and checks. `endpoints` are the API patterns it measures."""

    name: str
    run: Callable[[Trial], object]
    effect: Effect
    endpoints: tuple[str, ...] = ()
    is_prefix_lookup: bool = False
    needs_cluster: bool = False
    is_ours_only: bool = False
