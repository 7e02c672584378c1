"""Describes reloaded options as edits to the users and accounts that a role already has.

The edits travel in short parts ahead of the other options. A role therefore decodes only what has changed, and never
much in one step. It also keeps the objects that are unchanged, which makes its own comparisons cheap.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.authorization import UserOptions
from natsfleet.shared.config.options.node import Options

EDITS_PER_PART: Final = 256
_T = TypeVar("_T")


class KeepUsers(Struct):
    """Repeats a range of the previous users, which are numbered through the whole configuration."""

    start: int
    stop: int


class KeepAccounts(Struct):
    """Repeats a range of the previous accounts, with their users."""

    start: int
    stop: int


Edit = KeepUsers | KeepAccounts | UserOptions | AccountOptions
"""Users belong to the next `AccountOptions`, or to the `authorization` block if none follows."""


class OptionEdits(Struct, frozen=True):
    """Supervisor to role: a part of the users and accounts of the next `Reload`."""

    edits: list[Edit]


def without_lists(options: Options) -> Options:
    """Return the options that the edits do not describe."""
    return replace(options, accounts=(), authorization=replace(options.authorization, users=()))


def list_edits(previous: Options, options: Options) -> list[OptionEdits]:
    """Return the parts from which `EditedOptions` rebuilds the users and accounts of `options`."""
    edits: list[Edit] = []
    old_users = _all_users(previous)
    user_positions = {user.nkey or user.user: position for position, user in enumerate(old_users)}
    account_positions = {account.name: position for position, account in enumerate(previous.accounts)}

    def keep(kind: type[KeepUsers | KeepAccounts], position: int) -> None:
        last = edits[-1] if edits else None
        if isinstance(last, kind) and last.stop == position:
            last.stop += 1
        else:
            edits.append(kind(position, position + 1))

    def add_users(users: Iterable[UserOptions]) -> None:
        for user in users:
            position = user_positions.get(user.nkey or user.user)
            if position is not None and old_users[position] == user:
                keep(KeepUsers, position)
            else:
                edits.append(user)

    for account in options.accounts:
        position = account_positions.get(account.name)
        if position is not None and previous.accounts[position] == account:
            keep(KeepAccounts, position)
        else:
            add_users(account.users)
            edits.append(replace(account, users=()))
    add_users(options.authorization.users)
    return [OptionEdits(edits[start : start + EDITS_PER_PART]) for start in range(0, len(edits), EDITS_PER_PART)]


class EditedOptions:
    """Collects the edits of one reload. `previous` must equal the options that `list_edits` was given."""

    def __init__(self, previous: Options) -> None:
        self._old_users = _all_users(previous)
        self._old_accounts = previous.accounts
        self._users: list[UserOptions] = []
        self._accounts: list[AccountOptions] = []

    def apply(self, part: OptionEdits) -> None:
        for edit in part.edits:
            match edit:
                case UserOptions():
                    self._users.append(edit)
                case KeepUsers():
                    self._users += _kept(self._old_users, edit)
                case AccountOptions():
                    self._accounts.append(replace(edit, users=tuple(self._users)))
                    self._users.clear()
                case KeepAccounts():
                    self._accounts += _kept(self._old_accounts, edit)

    def complete(self, rest: Options) -> Options:
        """Return `rest`, which is from `without_lists`, with the users and accounts."""
        authorization = replace(rest.authorization, users=tuple(self._users))
        return replace(rest, accounts=tuple(self._accounts), authorization=authorization)


def _kept(previous: Sequence[_T], edit: KeepUsers | KeepAccounts) -> Sequence[_T]:
    if edit.stop > len(previous):
        raise ValueError("a reload refers to options that this role was not given")
    return previous[edit.start : edit.stop]


def _all_users(options: Options) -> list[UserOptions]:
    return [*options.authorization.users, *(user for account in options.accounts for user in account.users)]
