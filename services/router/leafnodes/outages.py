"""Tracks the accounts whose remote has `jetstream_cluster_migrate` and is disconnected."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import trio


class RemoteOutages:
    """Passes the affected accounts to `on_change`."""

    def __init__(self) -> None:
        self._remotes: Counter[str] = Counter()
        self.on_change: Callable[[frozenset[str]], None] = lambda accounts: None

    async def report(self, account: str, delay_ns: int) -> None:
        """After the delay, count one of the account's remotes as disconnected until cancelled."""
        await trio.sleep(max(delay_ns, 0) / 1e9)
        self._adjust(account, 1)
        try:
            await trio.sleep_forever()
        finally:
            self._adjust(account, -1)

    def _adjust(self, account: str, delta: int) -> None:
        self._remotes[account] += delta
        self.on_change(frozenset(+self._remotes))
