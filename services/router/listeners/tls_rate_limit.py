"""TLS handshake rate limiting (`connection_rate_limit`).

Each one-second window allows `limit` handshakes. A window starts at its first handshake.
"""

from __future__ import annotations

from typing import Final

WINDOW_NS: Final = 1_000_000_000


class HandshakeRateLimiter:
    """A fixed-window rate limiter that counts its rejections."""

    __slots__ = ("_count", "_limit", "_rejected", "_window_end_ns")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._count = 0
        self._rejected = 0
        self._window_end_ns = 0

    def allow(self, *, now_ns: int) -> bool:
        """Return whether another handshake may start, and count a rejection if not."""
        if now_ns >= self._window_end_ns:
            self._window_end_ns = now_ns + WINDOW_NS
            self._count = 0
        if self._count >= self._limit:
            self._rejected += 1
            return False
        self._count += 1
        return True

    def take_rejected(self) -> int:
        """Return and reset the rejection count."""
        rejected, self._rejected = self._rejected, 0
        return rejected


def format_rate_limit_warning(rejected: int) -> str:
    """Format the log warning for rate-limited connections."""
    return f"Rejected {rejected} connections due to TLS rate limiting"
