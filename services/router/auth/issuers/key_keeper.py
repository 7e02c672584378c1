"""Keeps the keys of one issuer current: it fetches them periodically, and when a token names an unknown key."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from natsfleet.router.auth.issuers.keys import KeySet, KeySetError
from natsfleet.shared.system.reports import UnreachableIssuer
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.plurals import counted

FETCHES_AT_ONCE: Final = 5
FETCH_INTERVAL_S: Final = 5.0
"""Unknown keys cause up to `FETCHES_AT_ONCE` fetches without a pause, and then one in each such interval."""
RETRY_S_MAX: Final = 30.0
FAILURES_MIN: Final = 3
"""After this many failures in a row, the issuer is a problem."""
WAITING_MAX: Final = 10_000
ADDRESSES_MAX: Final = 4096


class KeyKeeper:
    """`keys` are those known so far, which stay in use while `fetch` fails. `on_fetched` gets each fetched set."""

    def __init__(
        self,
        url: str,
        keys: KeySet,
        *,
        refresh_s: float,
        fetch: Callable[[], Awaitable[KeySet]],
        on_fetched: Callable[[KeySet], Awaitable[None]],
        log: Logger,
    ) -> None:
        self.keys = keys
        self._url = url
        self._refresh_s = refresh_s
        self._fetch = fetch
        self._on_fetched = on_fetched
        self._log = log
        self._scope = trio.CancelScope()
        self._wanted = trio.Event()
        self._waiting = trio.lowlevel.ParkingLot()
        self._started = self._finished = 0
        self._rested_at = -math.inf
        """When the fetches that logins have caused will no longer count. Each moves it by `FETCH_INTERVAL_S`."""
        self._wrong_addresses = set[str]()
        """The clients that have recently named a key which the issuer does not have."""
        self._failures = 0
        self._failure: UnreachableIssuer | None = None

    @property
    def problem(self) -> UnreachableIssuer | None:
        return self._failure if self._failures >= FAILURES_MIN else None

    def take_failures(self, earlier: KeyKeeper) -> None:
        """Continue the count of the keeper before a reload, so that a reload does not end the problem."""
        self._failures, self._failure = earlier._failures, earlier._failure

    def stop(self) -> None:
        self._scope.cancel()
        self._waiting.unpark_all()

    async def wait_for(self, key_id: str, *, address: str) -> None:
        """Wait until the key is known, or until a fetch that starts after this call has ended.

        While fetches are rationed, a client that has already named a wrong key does not wait. The others do, so that
        wrong tokens cannot make the logins with a new key fail.
        """
        if self._rested_at <= (now := trio.current_time()):
            self._wrong_addresses.clear()
        if len(self._waiting) >= WAITING_MAX or (address in self._wrong_addresses and self._allowed_at() > now):
            return
        needed = self._started + 1
        while not self.keys.has(key_id) and self._finished < needed and not self._scope.cancel_called:
            if self._started == self._finished:
                self._wanted.set()
            await self._waiting.park()
        if not self.keys.has(key_id) and len(self._wrong_addresses) < ADDRESSES_MAX:
            self._wrong_addresses.add(address)

    def _allowed_at(self) -> float:
        return self._rested_at - (FETCHES_AT_ONCE - 1) * FETCH_INTERVAL_S

    async def run(self) -> None:
        """Fetch until `stop` is called."""
        with self._scope:
            while True:
                await self._fetch_once()
                retry_s = min(2.0 ** min(self._failures - 1, 10), RETRY_S_MAX) if self._failures else math.inf
                with trio.move_on_after(min(self._refresh_s, retry_s)):
                    await self._wanted.wait()
                    await trio.sleep_until(self._allowed_at())
                    self._rested_at = max(self._rested_at, trio.current_time()) + FETCH_INTERVAL_S

    async def _fetch_once(self) -> None:
        self._started += 1
        self._wanted = trio.Event()
        try:
            keys = await self._fetch()
        except KeySetError as error:
            self._record_failure(str(error))
            self._finish_fetch()
            return
        if self._failures or keys.document != self.keys.document:
            self._log.info(f"The issuer {self._url} has {counted(len(keys), 'signing key')}")
        self.keys, self._failures, self._failure = keys, 0, None
        self._finish_fetch()
        await self._on_fetched(keys)

    def _finish_fetch(self) -> None:
        self._finished = self._started
        self._waiting.unpark_all()

    def _record_failure(self, error: str) -> None:
        earlier = self._failure
        if earlier is None or earlier.error != error:
            self._log.warn(f"Cannot get the keys of the issuer {self._url}, and {len(self.keys)} are known: {error}")
        since_s = time.time() if earlier is None else earlier.since_s
        self._failures += 1
        self._failure = UnreachableIssuer(self._url, error, since_s, len(self.keys))
