"""Keeps the clients of an account waiting while a single node starts and has not opened that account's streams."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Final

import trio

from services.shared.config.options.accounts import AccountOptions

TIMEOUT_S: Final = 10.0
"""The longest wait for streams to open. Large streams may take longer."""


def list_waiting_accounts(accounts: Collection[AccountOptions], opening: Collection[str]) -> frozenset[str]:
    """Return the accounts whose messages may be meant for a stream that is not open. They would be lost."""
    senders = (account.name for account in accounts if account.stream_exports or account.service_imports)
    return frozenset((*opening, *senders)) if opening else frozenset()


class OpeningAccounts:
    """Follows the reports of the JetStream role from `wait_for_report` on, for at most `TIMEOUT_S`."""

    def __init__(self) -> None:
        self._waiting: frozenset[str] = frozenset()
        self._deadline = -math.inf
        self._reported = trio.Event()
        self._changed = trio.Event()

    async def wait_for_report(self) -> None:
        """Wait until some accounts are served, so that the listeners can open."""
        self._deadline = trio.current_time() + TIMEOUT_S
        with trio.move_on_at(self._deadline):
            await self._reported.wait()

    def on_report(self, accounts: Collection[AccountOptions], opening: Collection[str]) -> None:
        """Note which accounts have streams that are not open yet. A later start of the JetStream role delays no login."""
        if self._waiting or not self._reported.is_set():
            self._waiting = list_waiting_accounts(accounts, opening)
        self._reported.set()
        self._changed.set()
        self._changed = trio.Event()

    def must_wait(self, account: str) -> bool:
        return account in self._waiting and trio.current_time() < self._deadline

    async def wait_for(self, account: str) -> None:
        with trio.move_on_at(self._deadline):
            while account in self._waiting:
                await self._changed.wait()
