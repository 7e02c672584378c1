"""When a server that was not reached is dialled again, and which failures are worth a line in the log
(reference: wire protocol 2.13). Pure."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

RETRY_S: Final = 1.0
RETRY_MAX_S: Final = 30.0
_DOUBLINGS_MAX: Final = 5


class Reporting(Struct, frozen=True, kw_only=True):
    """Which failures to connect are logged: the first, and every so-manieth before and after a first success."""

    connect: int
    reconnect: int

    def is_due(self, attempt: int, *, connected_before: bool) -> bool:
        """Whether this attempt's failure is logged."""
        every = self.reconnect if connected_before else self.connect
        return attempt == 1 or (every > 0 and attempt % every == 0)


def retry_after_s(attempts: int, *, backoff: bool) -> float:
    """How long to wait after so many attempts that failed one after another; with `backoff` twice as long each time."""
    if not backoff or attempts < 1:
        return RETRY_S
    return min(RETRY_S * (1 << min(attempts - 1, _DOUBLINGS_MAX)), RETRY_MAX_S)
