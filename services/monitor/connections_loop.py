"""Keeps idle HTTP connections from crowding out health checks."""

from __future__ import annotations

import asyncio
from typing import Final

from uvicorn.protocols.http.h11_impl import H11Protocol

FIRST_REQUEST_TIMEOUT_S: Final = 10.0
CONNECTIONS_MAX: Final = 768
"""Above this, each new connection closes the oldest one that has no request in progress."""


class HttpConnection(H11Protocol):
    """uvicorn times out idle connections only after their first response."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Starts the timeout, and makes room if necessary."""
        if len(self.connections) >= CONNECTIONS_MAX:
            idle = [each for each in self.connections if isinstance(each, HttpConnection) and each._is_idle()]
            if idle:
                oldest = min(idle, key=lambda each: each._timeout.when())
                self.connections.discard(oldest)
                oldest.transport.abort()
        super().connection_made(transport)
        self._timeout: asyncio.TimerHandle = self.loop.call_later(FIRST_REQUEST_TIMEOUT_S, self._close_if_unused)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancels the timeout."""
        self._timeout.cancel()
        super().connection_lost(exc)

    def _is_idle(self) -> bool:
        return not self.cycle or self.cycle.response_complete

    def _close_if_unused(self) -> None:
        if not self.cycle:
            self.transport.close()
