"""Lets a browser repeat a change whose response was lost, without making the change twice."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from starlette.responses import Response

from natsfleet.monitor.web.responses import HttpResponse

KEY_HEADER: Final = "idempotency-key"
KEPT_MAX: Final = 8
"""A session belongs to one tab, which repeats only the change of its open dialog."""
RESPONSE_BYTES_MAX: Final = 1 << 20
"""Only a request that reads something has a larger response."""


class _Attempts:
    """The requests with one key. They take turns, so a repetition waits for the original."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.response: HttpResponse | None = None


class RecentResponses:
    """The responses to the last changes of one session."""

    def __init__(self) -> None:
        self._attempts: dict[str, _Attempts] = {}

    async def respond_once(
        self, key: str, respond: Callable[[], Awaitable[HttpResponse | Response]]
    ) -> HttpResponse | Response:
        """Return the earlier response for this key, or else call `respond`."""
        attempts = self._attempts.setdefault(key, _Attempts())
        if len(self._attempts) > KEPT_MAX:
            del self._attempts[next(iter(self._attempts))]
        async with attempts.lock:
            if attempts.response is not None:
                return attempts.response
            response = await respond()
            if isinstance(response, HttpResponse) and len(response.body) <= RESPONSE_BYTES_MAX:
                attempts.response = response
            return response
