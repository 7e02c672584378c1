"""Close connections when their JWT expires."""

from __future__ import annotations

import time
from typing import Final

import trio

from services.router.auth.expiry_queue import ExpiryQueue
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.telemetry.log import Logger
from services.shared.wire import errors

POLL_INTERVAL_S: Final = 30.0
"""Maximum sleep, so that wall-clock adjustments are noticed."""


async def close_expired_connections(expiries: ExpiryQueue, engine: ForwardingEngine, log: Logger) -> None:
    """Close each connection at its deadline, until cancelled."""
    while True:
        earlier = trio.Event()
        expiries.on_earlier_deadline = earlier.set
        next_ns = expiries.next_ns()
        wait_s = (
            POLL_INTERVAL_S if next_ns is None else min(max((next_ns - time.time_ns()) / 1e9, 0.0), POLL_INTERVAL_S)
        )
        with trio.move_on_after(wait_s):
            await earlier.wait()
        for cid, text in expiries.pop_expired(time.time_ns()):
            log.debug(f"cid:{cid} - {text}")
            engine.close(cid, errors.CLOSES[text], text)
