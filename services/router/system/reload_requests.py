"""Track RELOAD requests until the supervisor responds."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from services.shared.system.requests import EndpointError, Requester

WAITING_MAX: Final = 64


class ReloadRequests:
    """Pending reload requests. `request_reload` sends the supervisor an ID, which its response echoes."""

    __slots__ = ("_next_id", "_request_reload", "_waiting")

    def __init__(self, request_reload: Callable[[int], None]) -> None:
        self._request_reload = request_reload
        self._next_id = 1
        self._waiting: dict[int, Requester] = {}

    def start(self, requester: Requester) -> None:
        """Request a reload. Raise EndpointError if too many are pending."""
        if len(self._waiting) >= WAITING_MAX:
            raise EndpointError(f"{WAITING_MAX} reload requests are already pending")
        request_id, self._next_id = self._next_id, self._next_id + 1
        self._waiting[request_id] = requester
        self._request_reload(request_id)

    def complete(self, request_id: int) -> Requester | None:
        """Remove a finished request and return its requester."""
        return self._waiting.pop(request_id, None)
