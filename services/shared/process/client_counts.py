"""The file in memory in which each router of a node keeps the number of its clients, for `max_connections`.

The supervisor creates it, and the routers' engines read and write it.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from natsfleet.shared.linux.process import create_memory_file
from natsfleet.shared.process.role_plan import CLIENT_COUNTS

_COUNT_BYTES: Final = 8


def create_client_counts(routers: int) -> int:
    """Return the descriptor of a new file."""
    fd = create_memory_file(CLIENT_COUNTS)
    os.write(fd, bytes(routers * _COUNT_BYTES))
    return fd


def clear_client_count(fd: int, router_number: int) -> None:
    """Free the places of the clients of a router that has exited."""
    os.pwrite(fd, bytes(_COUNT_BYTES), (router_number - 1) * _COUNT_BYTES)


def divide_limit(counts: Sequence[int], limit: int) -> list[int]:
    """Return how many clients each router keeps under a lower limit. Those with the most close some.

    The result is the same after some routers have closed their surplus, so they need not act at the same time.
    """
    kept = [0] * len(counts)
    left = min(max(limit, 0), sum(counts))
    while left:
        unsatisfied = [at for at, count in enumerate(counts) if kept[at] < count]
        share = max(left // len(unsatisfied), 1)
        for at in unsatisfied:
            added = min(share, counts[at] - kept[at], left)
            kept[at] += added
            left -= added
    return kept
