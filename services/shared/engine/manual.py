"""The engine without a thread or sockets, for connections that Python owns.

Simulated links and protocols implemented in Python feed input and take output. Matching, limits, deadlines and the
bytes exchanged are the same as on a socket. Time advances only in `tick`. Not thread-safe.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from services.shared.engine import _native
from services.shared.engine.forwarding import EngineControl
from services.shared.engine.handover import AcceptInfo, Handover
from services.shared.wire.close_reasons import CloseReason


class FeedStatus(StrEnum):
    """The state of a connection after feeding input; see `FeedStatus` in `engine/drive/src/manual.rs`."""

    PROCESSED = "processed"
    STALLED = "stalled"
    AWAITING_AUTH = "awaiting_auth"
    CLOSED = "closed"


class FeedResult(Struct, frozen=True):
    """The result of `feed`. With `STALLED`, the publisher should pause until `until_ns`."""

    status: FeedStatus
    until_ns: int


class Output(Struct, frozen=True):
    """The next bytes for a peer. `ended` means that the connection is closed and no more follow."""

    data: bytes
    ended: bool


class ManualEngine(EngineControl):
    """An engine whose I/O and clock are supplied by the caller. Deterministic for a given seed."""

    __slots__ = ()

    _engine: _native.ManualEngine

    def __init__(self, limits: dict[str, object], *, seed: int) -> None:
        self._engine = _native.ManualEngine(limits, seed)

    @property
    def now_ns(self) -> int:
        """The time last set by `tick`, initially 1."""
        return self._engine.now_ns()

    @property
    def next_due_ns(self) -> int | None:
        """The time of the next timer."""
        return self._engine.next_due_ns()

    def tick(self, now_ns: int) -> None:
        """Advance the clock and fire due pings, deadlines and stall timers."""
        self._engine.tick(now_ns)

    def open(self, handover: Handover, *, initial_output: bytes = b"", accept_info: AcceptInfo | None = None) -> int:
        """Open a connection and return its client ID. With `accept_info`, treat it as accepted by a listener."""
        accepted = None
        if accept_info is not None:
            accepted = (accept_info.listener, accept_info.ip, accept_info.port, accept_info.nonce, accept_info.at_ns)
        return self._engine.open(handover.as_mapping(), initial_output, accepted)

    def feed(self, cid: int, data: bytes) -> FeedResult:
        """Feed input, split at any byte. A paused connection buffers it, so stop feeding until it resumes."""
        status, until_ns = self._engine.feed(cid, data)
        return FeedResult(FeedStatus(status), until_ns)

    def take_output(self, cid: int, *, at_most: int | None = None) -> Output:
        """Take a connection's output. The remainder counts as blocked on a full socket, under the same limits."""
        return Output(*self._engine.take_output(cid, at_most))

    def ready(self) -> list[int]:
        """Return the connections that have output or have closed since they were last drained."""
        return self._engine.ready()

    def connection_lost(self, cid: int, reason: CloseReason = CloseReason.CLIENT_CLOSED, *, detail: str = "") -> None:
        """Report that the peer disconnected."""
        self._engine.connection_lost(cid, reason, detail)
