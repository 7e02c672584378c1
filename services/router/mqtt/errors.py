"""Failures of the JetStream requests behind MQTT sessions."""

from __future__ import annotations


class StoreError(Exception):
    """JetStream did not respond, or holds something unusable."""


class RejectedError(StoreError):
    """JetStream responded with an error."""

    def __init__(self, description: str, *, err_code: int = 0) -> None:
        super().__init__(description)
        self.err_code = err_code


class ConflictError(StoreError):
    """Another connection has claimed the session."""

    def __init__(self) -> None:
        super().__init__("another connection has claimed the session")
