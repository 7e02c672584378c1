"""Keeps the clients of an account waiting while a single node starts and has not opened that account's streams."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection

import trio

from natsfleet.shared.accounts.registry import account_names, system_account
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import OPENING_TIMEOUT_S


def list_waiting_accounts(options: Options, opening: Collection[str]) -> frozenset[str]:
    """Return the accounts whose clients could cause a message for a stream that is not open. It would be lost."""
    sources = {
        each.account for account in options.accounts if account.name in opening for each in account.stream_imports
    }
    if system_account(options) in sources:
        # Every login causes a system event.
        return frozenset(account_names(options))
    senders = (account.name for account in options.accounts if account.stream_exports or account.service_imports)
    return frozenset((*opening, *senders))


class OpeningAccounts:
    """Follows the reports of the JetStream role from `wait_for_report` on, for at most `OPENING_TIMEOUT_S`."""

    def __init__(self, get_options: Callable[[], Options]) -> None:
        self._get_options = get_options
        self._opening: frozenset[str] = frozenset()
        self._waiting: frozenset[str] = frozenset()
        self._options: Options | None = None
        """What `_waiting` was computed from. A login can load an account."""
        self._deadline = -math.inf
        self._reported = trio.Event()
        self._changed = trio.Event()

    async def wait_for_report(self) -> None:
        """Wait until some accounts are served, so that the listeners can open."""
        self._deadline = trio.current_time() + OPENING_TIMEOUT_S
        with trio.move_on_at(self._deadline):
            await self._reported.wait()

    def on_report(self, opening: Collection[str]) -> None:
        """Note which accounts have streams that are not open yet. A later start of the JetStream role delays no login."""
        if self._opening or not self._reported.is_set():
            self._opening, self._options = frozenset(opening), None
        self._reported.set()
        self._changed.set()
        self._changed = trio.Event()

    def must_wait(self, account: str) -> bool:
        if not self._opening or trio.current_time() >= self._deadline:
            return False
        if (options := self._get_options()) is not self._options:
            self._waiting, self._options = list_waiting_accounts(options, self._opening), options
        return account in self._waiting

    async def wait_for(self, account: str) -> None:
        with trio.move_on_at(self._deadline):
            while self.must_wait(account):
                await self._changed.wait()
