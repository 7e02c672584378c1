"""Tells a mirror or source whether its origin's API can be reached, and when it comes back."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from natsfleet.jetstream_node.transport.interest import InterestWatches

STARTING_S: Final = 10.0
"""For this long after its return, a site may still be opening or creating its streams."""
ABSENT_PAUSE_MAX_S: Final = 900.0


class Presence:
    """Follows the router's reports. An origin that is not watched is never absent, and never returns."""

    def __init__(self, on_return: Callable[[], None]) -> None:
        self._on_return = on_return
        self._has_report = False
        self._absent_since_s: float | None = None
        self._waiting = trio.CancelScope()
        self.returned_s = -math.inf
        """When the origin last connected, on trio's clock."""

    @property
    def is_absent(self) -> bool:
        return self._absent_since_s is not None

    @property
    def pause_s(self) -> float:
        """How long to leave an absent origin alone. It may have a responder that the router does not recognize."""
        since_s = self._absent_since_s
        return 0 if since_s is None else min(2 * (trio.current_time() - since_s), ABSENT_PAUSE_MAX_S)

    def on_answered(self) -> None:
        """The origin is present, whatever the router has reported."""
        self._absent_since_s = None

    @property
    def is_starting(self) -> bool:
        return trio.current_time() < self.returned_s + STARTING_S

    @contextmanager
    def watching(self, interest: InterestWatches, account: int, subject: str) -> Iterator[None]:
        """Follow the responders of `subject` for the duration of the block."""
        watch = interest.watch_responders(account, subject, self._on_report)
        try:
            yield
        finally:
            interest.unwatch(watch)

    def until_return(self) -> trio.CancelScope:
        """Return a scope that the origin's next return cancels."""
        self._waiting = trio.CancelScope()
        return self._waiting

    def _on_report(self, is_present: bool) -> None:
        is_first, self._has_report = not self._has_report, True
        self._absent_since_s = None if is_present else trio.current_time()
        if is_present and not is_first:
            self.returned_s = trio.current_time()
            self._waiting.cancel()
            self._on_return()
