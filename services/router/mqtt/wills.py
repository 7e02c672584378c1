"""Publishes wills, and repeats those that a full or offline stream has not stored.

Each attempt has the same `Nats-Msg-Id`, so routers need not agree on who makes it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NamedTuple, TypeAlias

import msgspec
import trio
from msgspec.structs import replace

from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.mqtt.client import Client, ConflictError
from natsfleet.router.mqtt.records import State, WaitingWill, decode_record
from natsfleet.router.mqtt.store import STATE, SessionStore
from natsfleet.router.mqtt.streams import MESSAGES
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

WILLS_MAX: Final = 64
"""A client ID with so many waiting wills cannot connect with another will."""
SHORT_WAIT_NS: Final = 1_000_000_000
"""How long a stream may delay the subscribers of a will, or the client's next connection."""
PAUSE_MIN_S: Final = 0.5
PAUSE_MAX_S: Final = 30.0
SESSIONS_AT_ONCE: Final = 32

Wills: TypeAlias = tuple[WaitingWill, ...]
Attempt: TypeAlias = Callable[[WaitingWill, int], Awaitable[WaitingWill | None]]
"""Tries a will, and waits so many nanoseconds for the user's streams. Returns what is left to do."""


def list_pauses_s() -> Iterator[float]:
    """Yield the pause before each further attempt."""
    pause_s = PAUSE_MIN_S
    while True:
        yield pause_s
        pause_s = min(2 * pause_s, PAUSE_MAX_S)


class _Retry(NamedTuple):
    due: float
    pauses_s: Iterator[float]


class WillPublisher:
    """Makes the attempts for one account. `on_error` receives the failures of those in the background."""

    def __init__(
        self,
        client: Client,
        store: SessionStore,
        attempt: Attempt,
        *,
        on_error: Callable[[StoreError], None],
        log: Logger,
    ) -> None:
        self._client = client
        self._store = store
        self._attempt = attempt
        self._on_error = on_error
        self._log = log
        self._retries: dict[str, _Retry] = {}
        """By the key of a session that has no owner."""
        self._has_retries = trio.Event()

    async def publish(self, wills: Wills, *, wait_ns: int = SHORT_WAIT_NS) -> Wills:
        """Try the wills in order, and return those that still wait. No subscriber waits for an earlier will."""
        waiting: list[WaitingWill] = []
        for will in wills:
            if waiting and will.is_published:
                waiting.append(will)
            elif (rest := await self._attempt(will, wait_ns)) is not None:
                waiting.append(rest)
        return tuple(waiting)

    async def repeat(self, wills: Wills) -> Wills:
        """Like `publish`, with the patience of a client's message. Raise StoreError if JetStream is unavailable."""
        # The hosts of this stream announce the user's streams. Without them, an offline stream would seem not to exist.
        if await self._client.find_stream(MESSAGES) is None:
            return wills
        return await self.publish(wills, wait_ns=self._client.settings.timeout_ns)

    def note_state(self, key: str, state: State | None) -> None:
        """Repeat the wills of a stored session for as long as it has some, and no owner that does so."""
        if state is None or state.owner or not state.waiting_wills:
            self._retries.pop(key, None)
        elif key not in self._retries:
            self._retries[key] = _Retry(trio.current_time(), list_pauses_s())
            self._has_retries.set()

    async def run(self) -> None:
        """Repeat the wills of sessions without an owner, until cancelled."""
        while True:
            if not self._retries:
                self._has_retries = trio.Event()
                await self._has_retries.wait()
            await trio.sleep(PAUSE_MIN_S)
            now = trio.current_time()
            due = [key for key, retry in self._retries.items() if retry.due <= now]
            keys = iter(due)
            async with trio.open_nursery() as nursery:
                for _ in range(min(len(due), SESSIONS_AT_ONCE)):
                    nursery.start_soon(self._repeat_each, keys)

    async def _repeat_each(self, keys: Iterator[str]) -> None:
        for key in keys:
            with Boundary(self._log, "a waiting MQTT will"):
                try:
                    await self._repeat_stored(key)
                except ConflictError:
                    pass  # The client has returned, or another router was first.
                except StoreError as error:
                    self._on_error(error)
            if (retry := self._retries.get(key)) is not None:
                self._retries[key] = _Retry(trio.current_time() + next(retry.pauses_s), retry.pauses_s)

    async def _repeat_stored(self, key: str) -> None:
        record = await self._store.read(STATE + key)
        state = decode_record(record.payload, State)
        self.note_state(key, state)
        if state is None or key not in self._retries:
            return
        waiting = await self.repeat(state.waiting_wills)
        if waiting == state.waiting_wills:
            return
        is_finished = state.only_keeps_wills and not waiting
        payload = b"" if is_finished else msgspec.json.encode(replace(state, waiting_wills=waiting))
        await self._store.replace(STATE + key, payload, seq=record.seq)
