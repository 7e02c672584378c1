"""Close the clients when the router stops: all at once, or gradually in lame duck mode."""

from __future__ import annotations

import random
from typing import Final

import trio

from services.router.connections.connect_handler import RouterConfig
from services.router.connections.info_updates import broadcast_info
from services.shared.engine.native import ForwardingEngine
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

POLL_S = 0.02
"""Interval between checks for remaining connections."""

INITIAL_POLL_S = 0.001
"""First poll interval on stop, doubling up to POLL_S.

Most connections close immediately, so this keeps shutdown fast.
"""
PAUSE_MAX_NS: Final = 1_000_000_000
WINDOW_MIN_NS: Final = 1_000_000_000
LAST_ANSWERS_S: Final = 2.5
"""The engine closes a client within this time, even if its requests stay unanswered."""


async def close_clients(engine: ForwardingEngine, *, grace_ns: int) -> None:
    """Close every connection and wait for them to finish, within the grace period."""
    for view in engine.connections():
        engine.close(view.cid, CloseReason.SERVER_SHUTDOWN)
    pause_s = INITIAL_POLL_S
    with trio.move_on_after(min(grace_ns / 2e9, 1.0)):
        while engine.totals().conns:
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S)


def eviction_pause_ns(*, clients: int, window_ns: int) -> int:
    """Return the maximum delay between evictions: the window divided by the client count, capped at one second."""
    window_ns = window_ns if window_ns > 0 else WINDOW_MIN_NS
    return min(window_ns // max(clients, 1), PAUSE_MAX_NS)


async def evict_clients(
    engine: ForwardingEngine, config: RouterConfig, log: Logger, *, grace_ns: int, duration_ns: int
) -> None:
    """Notify clients, wait for the grace period, then spread the remaining closes over the rest of the duration."""
    engine.track_requests()
    broadcast_info(engine, config, lame_duck=True)
    await _wait_for_no_clients(engine, timeout_s=grace_ns / 1e9)
    views = engine.connections()
    if not views:
        return
    log.info("Closing existing clients")
    random.shuffle(views)
    pause_ns = eviction_pause_ns(clients=len(views), window_ns=duration_ns - grace_ns)
    for view in views:
        engine.close_when_answered(view.cid)
        await trio.sleep(random.uniform(pause_ns / 2, pause_ns) / 1e9)
    await _wait_for_no_clients(engine, timeout_s=LAST_ANSWERS_S)


async def _wait_for_no_clients(engine: ForwardingEngine, *, timeout_s: float) -> None:
    with trio.move_on_after(timeout_s):
        while engine.totals().conns:
            await trio.sleep(POLL_S)
