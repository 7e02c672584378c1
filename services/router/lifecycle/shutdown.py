"""End the connections when the router stops. Clients are closed all at once, or gradually in lame duck mode."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

import trio

from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.connections.info_updates import broadcast_info
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.views import ConnectionView
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason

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
STEP_TIMEOUT_S: Final = 0.5
"""How long a stop waits for the responses to clients, or for other servers."""


async def wait_until(is_done: Callable[[], bool], *, timeout_s: float = STEP_TIMEOUT_S) -> None:
    """Poll a condition for a limited time."""
    pause_s = INITIAL_POLL_S
    with trio.move_on_after(timeout_s):
        while not is_done():
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S)


async def close_clients(engine: ForwardingEngine, *, grace_ns: int) -> None:
    """Close every client once its tracked requests are answered, and wait for its output, within the grace period."""
    for cid in engine.client_ids():
        engine.close_when_answered(cid, CloseReason.SERVER_SHUTDOWN)
    await _wait_for_no_clients(engine, timeout_s=STEP_TIMEOUT_S)
    for cid in engine.client_ids():
        engine.close(cid, CloseReason.SERVER_SHUTDOWN)
    # A client no longer counts once its close has begun, but its output does after the engine's next write.
    await _wait_for_no_clients(engine, timeout_s=STEP_TIMEOUT_S)
    await trio.sleep(INITIAL_POLL_S)
    await wait_until(lambda: not engine.totals().backlog_bytes, timeout_s=min(grace_ns / 2e9, 1.0))


async def flush_servers(engine: ForwardingEngine) -> None:
    """Wait until the other servers have had their output, which the end of this process would discard.

    The engine reports no PONG, so any input counts as one once the output is written.
    """

    def list_links() -> list[ConnectionView]:
        return [*engine.routes(), *engine.gateways(), *engine.leafnodes()]

    last_input_ns = {link.cid: link.last_in_ns for link in list_links()}
    for cid in last_input_ns:
        engine.send_to_peer(cid, b"PING\r\n")
    await wait_until(
        lambda: not any(link.pending_bytes or link.last_in_ns == last_input_ns.get(link.cid) for link in list_links())
    )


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
        engine.close_when_answered(view.cid, CloseReason.SERVER_SHUTDOWN)
        await trio.sleep(random.uniform(pause_ns / 2, pause_ns) / 1e9)
    await _wait_for_no_clients(engine, timeout_s=LAST_ANSWERS_S)


async def _wait_for_no_clients(engine: ForwardingEngine, *, timeout_s: float) -> None:
    await wait_until(lambda: not engine.totals().conns, timeout_s=timeout_s)
