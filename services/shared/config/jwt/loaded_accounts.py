"""Applies account JWTs to a running node, validating only the accounts that they can affect.

A JWT affects its account and the accounts that import from it, directly or not. Validating those also needs their
exporters, whose only possible change is the list of importers of a private export.

See `docs/design/identity.md#reloads`.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Set
from typing import TypeVar

from msgspec.structs import replace

from natsfleet.shared.config.jwt.account_changes import AccountChanges, AccountTable
from natsfleet.shared.config.jwt.active_accounts import cache_parsed, find_exporters, find_reachable, parse_account_jwt
from natsfleet.shared.config.jwt.pushed_accounts import with_changed_accounts
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.imports_exports import Export
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.errors import ClaimsError

_ExportT = TypeVar("_ExportT", bound=Export)


class LoadedAccounts:
    """The loaded accounts and who imports from whom. The result equals that of validating all accounts again."""

    __slots__ = ("_importers", "_positions", "_sequence", "_table")

    def __init__(self, options: Options) -> None:
        self._table = AccountTable(options)
        self._sequence = itertools.count()
        self._positions: dict[str, int] = {}
        """The order of loading, which decides the import to drop from a cycle."""
        self._importers: dict[str, set[str]] = {}
        """By exporter, whether or not that is loaded."""
        for account in options.accounts:
            self._index(account)

    @property
    def options(self) -> Options:
        return self._table.options

    def update(self, tokens: Mapping[str, str], parsed: Iterable[AccountOptions] = ()) -> AccountChanges:
        """Apply JWTs, keyed by account, and return what changed. An empty or invalid JWT removes the account.

        `parsed` holds the results of `parse_account_jwt` that are already known. Their issuers are still checked.
        """
        for account in parsed:
            cache_parsed(account)
        loaded = self._table.by_name
        affected = find_reachable(tokens, lambda name: self._importers.get(name, ()))
        validated = self._validate(affected, tokens)
        for name in validated:
            if name not in self._positions:
                self._positions[name] = next(self._sequence)
        resolving = {
            importer
            for name in tokens
            if name in loaded and name in validated and loaded[name].service_exports != validated[name].service_exports
            for importer in self._importers.get(name, ())
        }
        accounts = (
            account if name in affected else self._with_importers(loaded[name], account, affected)
            for name, account in validated.items()
        )
        changes = AccountChanges(
            accounts=tuple(item for item in accounts if item.name in resolving or item != loaded.get(item.name)),
            removed=tuple(name for name in tokens if name in loaded and name not in validated),
        )
        self._apply(changes)
        return changes

    def _validate(self, affected: Set[str], tokens: Mapping[str, str]) -> dict[str, AccountOptions]:
        """Validate the affected accounts together with their exporters and the system account."""
        options, loaded = self.options, self._table.by_name

        def exporters(name: str) -> Iterable[str]:
            """Include former exporters, which may still list the account as an importer."""
            before = find_exporters([loaded[name]] if name in loaded else [])
            return before.union(_exporters_in_jwt(tokens[name])) if name in tokens else before

        needed = find_reachable((*affected, options.system_account), exporters)
        names = sorted((name for name in needed if name in loaded), key=self._positions.__getitem__)
        subset = replace(options, accounts=tuple(loaded[name] for name in names))
        return {account.name: account for account in with_changed_accounts(subset, tokens).accounts}

    def _with_importers(
        self, exporter: AccountOptions, validated: AccountOptions, affected: Set[str]
    ) -> AccountOptions:
        """Return `exporter` with the affected importers of its private exports as they are in `validated`."""

        def merge(before: _ExportT, after: _ExportT) -> _ExportT:
            if not before.token_required:
                return before
            importers = [name for name in before.accounts if name not in affected]
            importers += [name for name in after.accounts if name in affected]
            return replace(before, accounts=tuple(sorted(importers, key=self._positions.__getitem__)))

        return replace(
            exporter,
            stream_exports=tuple(map(merge, exporter.stream_exports, validated.stream_exports)),
            service_exports=tuple(map(merge, exporter.service_exports, validated.service_exports)),
        )

    def _apply(self, changes: AccountChanges) -> None:
        for before in filter(None, map(self._table.by_name.get, changes.names)):
            for exporter in find_exporters([before]):
                self._importers[exporter].remove(before.name)
                if not self._importers[exporter]:
                    del self._importers[exporter]
        for name in changes.removed:
            del self._positions[name]
        for account in changes.accounts:
            self._index(account)
        self._table.apply(changes)

    def _index(self, account: AccountOptions) -> None:
        self._positions.setdefault(account.name, next(self._sequence))
        for exporter in find_exporters([account]):
            self._importers.setdefault(exporter, set()).add(account.name)


def _exporters_in_jwt(token: str) -> Iterable[str]:
    try:
        return find_exporters([parse_account_jwt(token)])
    except ClaimsError:
        return ()
