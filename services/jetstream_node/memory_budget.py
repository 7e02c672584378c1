"""Divides the memory of a container or host among the parts of a node that grow with its load."""

from __future__ import annotations

from typing import Final, NamedTuple

from services.shared.config.options.node import Options
from services.shared.engine.limits import default_pending_bytes

PROCESSES_BYTES: Final = 112 << 20
"""The roles of an idle node, and their buffers of fixed size."""
FURTHER_ROUTER_BYTES: Final = 40 << 20
CACHE_BYTES_MAX: Final = 192 << 20
"""Several times the batches that can be in memory under back-pressure."""
INDEX_BYTES_MAX: Final = 64 << 20
"""The indexes of about five million messages."""
BACKLOG_BYTES_MAX: Final = 256 << 20
_BACKLOG_MESSAGES_MIN: Final = 4


class MemoryBudget(NamedTuple):
    """The default limits, in bytes."""

    streams: int
    """Memory streams, with their indexes."""
    backlog: int
    """Messages that wait to be stored."""
    cache: int
    """Freed buffers that the stream worker keeps for reuse."""
    indexes: int
    """The loaded indexes of file streams."""

    @property
    def uncommitted(self) -> int:
        """What one Raft group may have in flight. The engine has an upper limit of its own."""
        return self.backlog // 4


def divide_memory(options: Options, *, memory_bytes: int) -> MemoryBudget:
    """Give memory streams what the other parts leave, but at least a sixteenth."""
    cache = min(memory_bytes // 32, CACHE_BYTES_MAX)
    backlog = min(max(memory_bytes // 16, _BACKLOG_MESSAGES_MIN * options.max_payload_bytes), BACKLOG_BYTES_MAX)
    indexes = options.fleet.index_cache_bytes or min(memory_bytes // 32, INDEX_BYTES_MAX)
    processes = PROCESSES_BYTES + FURTHER_ROUTER_BYTES * (options.fleet.routers - 1)
    outbound = options.fleet.pending_bytes_max
    if not 0 < outbound <= memory_bytes // 2:  # a larger limit was not chosen for this container
        outbound = default_pending_bytes(memory_bytes)
    streams = max(memory_bytes - processes - outbound - backlog - cache - indexes, memory_bytes // 16)
    return MemoryBudget(streams=streams, backlog=backlog, cache=cache, indexes=indexes)
