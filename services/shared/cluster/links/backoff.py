"""Reconnect backoff and throttling of connection error logs."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

RETRY_S: Final = 1.0
RETRY_MAX_S: Final = 30.0
JITTER_S: Final = 0.1
_DOUBLINGS_MAX: Final = 5


class ErrorReporting(Struct, frozen=True, kw_only=True):
    """Logs the first failure and then every Nth: N is `connect` until the first success, and `reconnect` afterwards."""

    connect: int
    reconnect: int

    def is_due(self, attempt: int, *, connected_before: bool) -> bool:
        """Return whether this attempt's failure should be logged."""
        every = self.reconnect if connected_before else self.connect
        return attempt == 1 or (every > 0 and attempt % every == 0)


def retry_after_s(attempts: int, *, backoff: bool) -> float:
    """Return the delay after `attempts` consecutive failures. With `backoff`, it doubles up to `RETRY_MAX_S`."""
    if not backoff or attempts < 1:
        return RETRY_S
    return min(RETRY_S * (1 << min(attempts - 1, _DOUBLINGS_MAX)), RETRY_MAX_S)
