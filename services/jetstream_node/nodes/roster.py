"""Which nodes there are, as far as this one has heard. Pure, and bounded: strangers cannot fill it up."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from services.jetstream_node.nodes.hello import Hello
from services.jetstream_node.subjects import short_hash

SILENT_NS: Final = 5_000_000_000
"""Who said nothing for so long is away."""
NODES_MAX: Final = 1000


class Roster:
    """Everybody who said hello in this cluster and domain. `own` is this node."""

    __slots__ = ("_heard", "own")

    def __init__(self, own: Hello) -> None:
        self.own = own
        self._heard: dict[int, tuple[Hello, int]] = {}

    def hear(self, hello: Hello, now_ns: int) -> bool:
        """A node said hello; true when that is news."""
        if (hello.cluster, hello.domain) != (self.own.cluster, self.own.domain) or hello.number == self.own.number:
            return False
        before = self._heard.get(hello.number)
        if before is None and len(self._heard) >= NODES_MAX:
            return False
        self._heard[hello.number] = hello, now_ns
        return before is None or before[0] != hello

    def lost(self, number: int) -> None:
        """A node is unreachable until its next heartbeat."""
        if number in self._heard:
            hello, heard_ns = self._heard[number]
            self._heard[number] = replace(hello, leaves=True), heard_ns

    def others(self) -> dict[int, Hello]:
        """What every other node said last, whether it is there or not."""
        return {number: hello for number, (hello, _) in self._heard.items()}

    def is_there(self, number: int, now_ns: int) -> bool:
        """Whether a node answers at the moment."""
        if number == self.own.number:
            return True
        hello, heard_ns = self._heard.get(number, (None, 0))
        return hello is not None and not hello.leaves and now_ns - heard_ns < SILENT_NS

    def present(self, now_ns: int) -> list[Hello]:
        """The nodes that are there, this one first."""
        return [self.own, *(hello for number, hello in self.others().items() if self.is_there(number, now_ns))]


def peer_id(name: str) -> str:
    """What tools call a node."""
    return short_hash(name)
