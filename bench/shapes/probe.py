"""The requests by which the probe measures the longest wait of another account.

The account publishes to several streams in turn and lists them, so that it meets the stream workers and the control
plane of every node. A request that fails or gets no response is repeated, and the wait lasts until one succeeds.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass

from bench.kit.api_client import API_PREFIX, ApiClient
from bench.kit.probe import Series

USER = "other"
_REPEAT_S = 0.1
_CONNECT_S = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A subject to send requests to, and the port of the node that gets them."""

    port: int
    subject: str


def list_series(ports: Sequence[int], streams: Sequence[str]) -> list[Series]:
    """Return a publish to each stream, through the nodes in turn, and an API request."""
    subjects = [*streams, f"{API_PREFIX}STREAM.NAMES"]
    return [_Requests(Target(port=ports[n % len(ports)], subject=subject)) for n, subject in enumerate(subjects)]


class _Requests(Series):
    """The requests to one target, one at a time."""

    def __init__(self, target: Target) -> None:
        super().__init__()
        self._target = target
        self._client: ApiClient | None = None
        self._sent_at = 0.0
        self._first_token = 0

    def fileno(self) -> int:
        return self._client.fileno() if self._client else -1

    def send(self) -> None:
        now = time.monotonic()
        is_new = self._begin_wait()
        if not is_new and now - self._sent_at < _REPEAT_S:
            return
        self._sent_at = now
        try:
            self._client = self._client or ApiClient(self._target.port, user=USER, timeout_s=_CONNECT_S)
            token = self._client.send(self._target.subject)
        except OSError:
            self._disconnect()
            return
        if is_new:
            self._first_token = token

    def receive(self) -> None:
        try:
            responses = self._client.receive(0.0) if self._client else []
        except OSError:
            self._disconnect()
            return
        if any(response.succeeded and response.token >= self._first_token for response in responses):
            self._end_wait()

    def _disconnect(self) -> None:
        if self._client:
            self._client.__exit__()
        self._client, self._first_token = None, 0
