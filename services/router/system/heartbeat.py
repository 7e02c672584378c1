"""Timer for periodic system events."""

from __future__ import annotations

import time

import trio

from services.router.system.events import SystemEvents


async def run_heartbeat(events: SystemEvents) -> None:
    """Publish periodic events as they become due, until cancelled."""
    while True:
        due_ns = events.tick(now_ns=time.monotonic_ns())
        await trio.sleep(max(due_ns - time.monotonic_ns(), 0) / 1e9)
