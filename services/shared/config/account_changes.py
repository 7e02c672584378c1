"""What has changed in the accounts of a running node: little of it, where there are thousands. Pure."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.node import Options


class AccountChanges(Struct, frozen=True, kw_only=True):
    """Accounts that are new or different, and the names of those that are gone."""

    accounts: tuple[AccountOptions, ...]
    gone: tuple[str, ...] = ()


def changes_between(before: Options, after: Options) -> AccountChanges:
    """What leads from the accounts of one to those of the other."""
    old, new = ({account.name: account for account in options.accounts} for options in (before, after))
    return AccountChanges(
        accounts=tuple(account for name, account in new.items() if old.get(name) != account),
        gone=tuple(name for name in old if name not in new),
    )


def with_account_changes(options: Options, changes: AccountChanges) -> Options:
    """The options after these changes."""
    accounts = {account.name: account for account in (*options.accounts, *changes.accounts)}
    return replace(options, accounts=tuple(accounts[name] for name in accounts if name not in changes.gone))
