"""Graceful shutdown. A stop closes all connections at once; lame duck mode closes them gradually."""

from __future__ import annotations

import random

import trio

from services.router.connections.connect_handler import ConnectHandler
from services.router.connections.metadata import decode_metadata
from services.router.lifecycle.lame_duck import eviction_pause_ns, lame_duck_info
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.telemetry.log import Logger
from services.shared.wire.close_reasons import CloseReason

POLL_S = 0.02
"""Interval between checks for remaining connections."""

INITIAL_POLL_S = 0.001
"""First poll interval on stop, doubling up to POLL_S.

Most connections close immediately, so this keeps shutdown fast.
"""


class GracefulShutdown:
    """Closes a router's connections."""

    __slots__ = ("_connect_handler", "_engine", "_log")

    def __init__(self, *, engine: ForwardingEngine, connect_handler: ConnectHandler, log: Logger) -> None:
        self._engine = engine
        self._connect_handler = connect_handler
        self._log = log

    async def stop(self, grace_ns: int) -> None:
        """Close every connection and wait for them to finish, within the grace period."""
        for view in self._engine.views.connections():
            self._engine.close(view.cid, CloseReason.SERVER_SHUTDOWN)
        pause_s = INITIAL_POLL_S
        with trio.move_on_after(min(grace_ns / 2e9, 1.0)):
            while self._engine.totals()["connections"]:
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, POLL_S)

    async def lame_duck(self, *, grace_ns: int, duration_ns: int) -> None:
        """Notify clients, wait for the grace period, then spread the remaining closes over the rest of the duration."""
        self._announce()
        with trio.move_on_after(grace_ns / 1e9):
            while self._engine.totals()["connections"]:
                await trio.sleep(POLL_S)
        views = self._engine.views.connections()
        if not views:
            return
        self._log.info("Closing existing clients")
        random.shuffle(views)
        pause_ns = eviction_pause_ns(clients=len(views), window_ns=duration_ns - grace_ns)
        for view in views:
            self._engine.close(view.cid, CloseReason.SERVER_SHUTDOWN)
            await trio.sleep(random.uniform(pause_ns / 2, pause_ns) / 1e9)

    def _announce(self) -> None:
        """Send clients an INFO with `ldm` set and without this server's URLs."""
        for view in self._engine.views.connections():
            if not view.metadata:
                continue
            info = lame_duck_info(decode_metadata(view.metadata), cid=view.cid, config=self._connect_handler.config)
            if info is not None:
                self._engine.send_info([view.cid], info)
