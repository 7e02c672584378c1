"""Logs when JetStream stops answering a task that keeps trying, and when that ends."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from natsfleet.router.jetstream.client import StoreError
from natsfleet.shared.telemetry.log import Logger


class Outage:
    """`started` and `ended` are the texts of the two log lines."""

    def __init__(self, log: Logger, *, started: str, ended: str) -> None:
        self._log = log
        self._started = started
        self._ended = ended
        self._is_ongoing = False

    @contextmanager
    def watch(self) -> Iterator[None]:
        """Enclose one attempt, and suppress its StoreError."""
        try:
            yield
        except StoreError as error:
            if not self._is_ongoing:
                self._log.warn(f"{self._started}, and will keep trying: {error}")
            self._is_ongoing = True
        else:
            if self._is_ongoing:
                self._log.info(self._ended)
            self._is_ongoing = False
