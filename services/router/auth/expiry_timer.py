"""Close connections when their JWT expires, and switch imports when their activation token starts or expires."""

from __future__ import annotations

import math
import time
from typing import Final

import trio

from services.router.accounts.import_installer import ImportInstaller
from services.router.auth.expiry_queue import ExpiryQueue
from services.shared.engine.native import ForwardingEngine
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


async def follow_activation_periods(imports: ImportInstaller) -> None:
    """Refresh the imports at each start and expiry of an activation token, until cancelled."""
    while True:
        imports.refresh()
        scheduled = trio.Event()
        imports.on_schedule = scheduled.set
        next_s = imports.next_change_s()
        with trio.move_on_after(math.inf if next_s is None else min(max(next_s - time.time(), 0.0), POLL_INTERVAL_S)):
            await scheduled.wait()
