"""Close all clients when the router stops."""

from __future__ import annotations

import trio

from services.shared.engine.native import ForwardingEngine
from services.shared.wire.close_reasons import CloseReason

POLL_S = 0.02
"""Interval between checks for remaining connections."""

INITIAL_POLL_S = 0.001
"""First poll interval on stop, doubling up to POLL_S.

Most connections close immediately, so this keeps shutdown fast.
"""


async def close_clients(engine: ForwardingEngine, *, grace_ns: int) -> None:
    """Close every connection and wait for them to finish, within the grace period."""
    for view in engine.connections():
        engine.close(view.cid, CloseReason.SERVER_SHUTDOWN)
    pause_s = INITIAL_POLL_S
    with trio.move_on_after(min(grace_ns / 2e9, 1.0)):
        while engine.totals().conns:
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S)
