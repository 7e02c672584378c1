"""Close connections when their JWT expires, and switch imports when their activation token starts or expires."""

from __future__ import annotations

import math
from typing import Final

import trio

from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.auth.expiry_queue import ExpiryQueue, ExpiryStep
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process.ticks import deadline_after
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

POLL_INTERVAL_NS: Final = 30 * SECOND
"""Maximum sleep, so that wall-clock adjustments are noticed."""


async def close_expired_connections(expiries: ExpiryQueue, engine: ForwardingEngine, log: Logger) -> None:
    """Close each connection at its deadline, until cancelled."""
    while True:
        earlier = trio.Event()
        expiries.on_earlier_deadline = earlier.set
        next_ns = expiries.next_ns()
        with trio.move_on_at(deadline_after(POLL_INTERVAL_NS) if next_ns is None else _next_check(next_ns)):
            await earlier.wait()
        expired = expiries.pop_expired(WALL_CLOCK.login_time_ns())
        if tracked := [cid for cid, deadline in expired if deadline.step is ExpiryStep.TRACK_REQUESTS]:
            engine.track_requests(tracked)
        for cid, (_, text, step) in expired:
            if step is ExpiryStep.TRACK_REQUESTS:
                continue
            log.debug(f"cid:{cid} - {text or errors.USER_AUTHENTICATION_EXPIRED}")
            if step is ExpiryStep.CLOSE:
                engine.close(cid, errors.CLOSES[text], text)
            else:
                engine.close_when_answered(cid, CloseReason.AUTHENTICATION_EXPIRED, text or None)


async def follow_activation_periods(imports: ImportInstaller) -> None:
    """Refresh the imports at each start and expiry of an activation token, until cancelled."""
    while True:
        imports.refresh()
        scheduled = trio.Event()
        imports.on_schedule = scheduled.set
        next_s = imports.next_change_s()
        with trio.move_on_at(math.inf if next_s is None else _next_check(next_s * SECOND)):
            await scheduled.wait()


def _next_check(wall_ns: int) -> float:
    return deadline_after(min(wall_ns - WALL_CLOCK.login_time_ns(), POLL_INTERVAL_NS))
