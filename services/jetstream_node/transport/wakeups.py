"""Lets the tasks of one turn of the event loop share their wake-ups of the engine's threads."""

from __future__ import annotations

from collections.abc import Callable

import trio

from services.shared.engine.native import ForwardingEngine


class WakeupBatcher(trio.abc.Instrument):
    """A wake-up leads to an fsync, or wakes the router and the client in turn. That costs more than a cheap request."""

    def __init__(self, engine: ForwardingEngine) -> None:
        self._engine = engine
        self._is_installed = False
        self._is_holding = False
        self._deferred: list[Callable[[], None]] = []

    def hold(self) -> None:
        """Delay all publishes and subscriptions until the end of this turn. They keep their order."""
        if not self._is_holding:
            self._install()
            self._is_holding = True
            self._engine.hold_commands(True)

    def defer(self, submit: Callable[[], None]) -> None:
        """Call `submit`, which must not fail, at the end of this turn."""
        self._install()
        self._deferred.append(submit)

    def _install(self) -> None:
        if not self._is_installed:
            self._is_installed = True
            trio.lowlevel.add_instrument(self)

    def before_io_wait(self, timeout: float) -> None:
        """End the turn."""
        if self._is_holding:
            self._is_holding = False
            self._engine.hold_commands(False)
        if self._deferred:
            deferred, self._deferred = self._deferred, []
            for submit in deferred:
                submit()
