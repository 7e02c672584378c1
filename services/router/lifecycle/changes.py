"""Compares two compiled configurations, to find the connections that need a new check."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.accounts.imports import NO_IMPORTS
from natsfleet.router.auth.directory import AuthDirectory, User, UserKind
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.connections.metadata import ConnectionMetadata

_T = TypeVar("_T")


class ConfigChanges(Struct, frozen=True, kw_only=True):
    """What differs between two configurations. New users and accounts have no connections, so they are left out.

    `is_general` is set if any connection may be affected. `users` holds the previous version of each changed or removed
    user. `imports` names the accounts with other imports, also new ones, and `sharing` those that have started or
    stopped to share client info.
    """

    is_general: bool
    accounts: Set[str]
    users: Mapping[str, User]
    imports: Sequence[str]
    sharing: Set[str]

    def affects_authorization(self, connection: ConnectionMetadata) -> bool:
        is_listed = connection.user_kind in (UserKind.PASSWORD, UserKind.NKEY)
        return (
            self.is_general or connection.account in self.accounts or (is_listed and connection.username in self.users)
        )


def compare_configs(old: RouterConfig, new: RouterConfig, names: Collection[str]) -> ConfigChanges:
    """Return all differences. `names` are the accounts of both configurations."""
    before, after = old.directory, new.directory
    users = {name: before.users[name] for name in _changed(before.users, after.users, before.users)}
    users |= {name: before.nkeys[name] for name in _changed(before.nkeys, after.nkeys, before.nkeys)}
    changes = compare_accounts(old, new, names)
    is_general = old.max_connections != new.max_connections or _differ_for_all(before, after)
    return replace(changes, is_general=is_general, users=users)


def compare_accounts(old: RouterConfig, new: RouterConfig, names: Collection[str]) -> ConfigChanges:
    """Return the differences between configurations that are the same except in these accounts."""
    before, after = old.directory.accounts, new.directory.accounts
    imports = _changed(old.imports, new.imports, names)
    return ConfigChanges(
        is_general=False,
        accounts={name for name in _changed(before, after, names) if name in before},
        users={},
        imports=imports,
        sharing={
            name
            for name in imports
            if old.imports.get(name, NO_IMPORTS).shares != new.imports.get(name, NO_IMPORTS).shares
        },
    )


def _changed(before: Mapping[str, _T], after: Mapping[str, _T], names: Iterable[str]) -> list[str]:
    return [name for name in names if before.get(name) != after.get(name)]


def _differ_for_all(before: AuthDirectory, after: AuthDirectory) -> bool:
    """Return whether something has changed that belongs to no single user or account."""
    singles = (policy.single for policy in after.listeners.values())
    if any(single is not None and single.name in after.users for single in singles):
        return True  # A listed user takes the place of a listener's own user with the same name.
    lists = replace(before, accounts=after.accounts, users=after.users, nkeys=after.nkeys, names=after.names)
    return lists != after
