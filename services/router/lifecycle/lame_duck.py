"""Lame duck mode: notify clients, then close them gradually."""

from __future__ import annotations

import random
from typing import Final

import trio

from services.router.connections.connect_handler import RouterConfig
from services.router.connections.info_updates import broadcast_info
from services.router.lifecycle.shutdown import POLL_S
from services.shared.engine.native import ForwardingEngine
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

PAUSE_MAX_NS: Final = 1_000_000_000
WINDOW_MIN_NS: Final = 1_000_000_000


def eviction_pause_ns(*, clients: int, window_ns: int) -> int:
    """Return the maximum delay between evictions: the window divided by the client count, capped at one second."""
    window_ns = window_ns if window_ns > 0 else WINDOW_MIN_NS
    return min(window_ns // max(clients, 1), PAUSE_MAX_NS)


async def evict_clients(
    engine: ForwardingEngine, config: RouterConfig, log: Logger, *, grace_ns: int, duration_ns: int
) -> None:
    """Notify clients, wait for the grace period, then spread the remaining closes over the rest of the duration."""
    broadcast_info(engine, config, lame_duck=True)
    with trio.move_on_after(grace_ns / 1e9):
        while engine.totals().conns:
            await trio.sleep(POLL_S)
    views = engine.connections()
    if not views:
        return
    log.info("Closing existing clients")
    random.shuffle(views)
    pause_ns = eviction_pause_ns(clients=len(views), window_ns=duration_ns - grace_ns)
    for view in views:
        engine.close(view.cid, CloseReason.SERVER_SHUTDOWN)
        await trio.sleep(random.uniform(pause_ns / 2, pause_ns) / 1e9)
