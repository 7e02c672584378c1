"""Incremental account updates, which stay small on nodes with thousands of accounts."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.node import Options


class AccountChanges(Struct, frozen=True, kw_only=True):
    """Added or modified accounts, and the names of removed ones.

    `accounts` also has the importers of a modified service export, because they take response settings from it.
    """

    accounts: tuple[AccountOptions, ...]
    removed: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        return (*(account.name for account in self.accounts), *self.removed)


class AccountTable:
    """A node's options, with its accounts indexed by name."""

    __slots__ = ("by_name", "options")

    def __init__(self, options: Options) -> None:
        self.options = options
        self.by_name = {account.name: account for account in options.accounts}

    def apply(self, changes: AccountChanges) -> None:
        for name in changes.removed:
            self.by_name.pop(name, None)
        self.by_name.update((account.name, account) for account in changes.accounts)
        self.options = replace(self.options, accounts=tuple(self.by_name.values()))
