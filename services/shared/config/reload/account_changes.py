"""Incremental account updates, which stay small on nodes with thousands of accounts."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.node import Options


class AccountChanges(Struct, frozen=True, kw_only=True):
    """Added or modified accounts, and the names of removed ones."""

    accounts: tuple[AccountOptions, ...]
    removed: tuple[str, ...] = ()


def diff_accounts(before: Options, after: Options) -> AccountChanges:
    """Return the account changes from `before` to `after`."""
    old, new = ({account.name: account for account in options.accounts} for options in (before, after))
    return AccountChanges(
        accounts=tuple(account for name, account in new.items() if old.get(name) != account),
        removed=tuple(name for name in old if name not in new),
    )


def apply_account_changes(options: Options, changes: AccountChanges) -> Options:
    accounts = {account.name: account for account in (*options.accounts, *changes.accounts)}
    return replace(options, accounts=tuple(accounts[name] for name in accounts if name not in changes.removed))
