"""Periodic logging of connections rejected by the TLS rate limit."""

from __future__ import annotations

import trio

from services.router.listeners.tls_rate_limit import WINDOW_NS, HandshakeRateLimiter, format_rate_limit_warning
from services.shared.telemetry.log import Logger


async def report_rejected(rate: HandshakeRateLimiter, log: Logger) -> None:
    """Log the rejection count at most once per second, until cancelled."""
    while True:
        await trio.sleep(WINDOW_NS / 1e9)
        rejected = rate.take_rejected()
        if rejected:
            log.warn(format_rate_limit_warning(rejected))
