"""Refuses further clients while the node is low on memory."""

from __future__ import annotations

from typing import Final

from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.listeners.client_setup import LOW_MEMORY, ClientSetup
from natsfleet.shared.process.memory_watch import CLIENTS_SHARE, MemoryWatch

SPARE_CLIENTS: Final = 16
"""A router admits so many more clients than it had, so that an operator can still connect and free memory."""


async def limit_clients_by_memory(core: RouterCore, setup: ClientSetup, supervisor_pid: int) -> None:
    """Run until cancelled."""
    watch = MemoryWatch(supervisor_pid, share=CLIENTS_SHARE)
    while True:
        if not await watch.measure():
            continue
        limit = core.engine.totals().conns + SPARE_CLIENTS if watch.is_low else None
        setup.low_memory_limit = limit
        core.engine.limit_clients(limit, LOW_MEMORY)
        if watch.is_low:
            core.log.warn(f"{watch.describe()}, and refuses new clients beyond {limit}")
        else:
            core.log.info(f"{watch.describe()}, and accepts new clients again")
