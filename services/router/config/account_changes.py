"""Compile changed accounts into an existing `RouterConfig` without visiting the other accounts (ADR-0026)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import TypeVar

from msgspec.structs import replace

from services.router.connections.connect_handler import RouterConfig
from services.shared.config.jwt.account_changes import AccountChanges, AccountTable
from services.shared.config.options.node import Options

_T = TypeVar("_T")


def with_account_changes(
    config: RouterConfig, changes: AccountChanges, *, table: AccountTable, compile: Callable[[Options], RouterConfig]
) -> RouterConfig:
    """Return `config` with `changes`, which `table` must already have. `compile` may raise ValueError."""
    names, directory = changes.names, config.directory
    referenced = {imported.account for account in changes.accounts for imported in account.service_imports}
    others = filter(None, map(table.by_name.get, referenced.union([table.options.system_account]).difference(names)))
    exporters = (replace(account, stream_imports=(), service_imports=()) for account in others)
    compiled = compile(replace(table.options, accounts=(*changes.accounts, *exporters)))
    assert isinstance(directory.accounts, MappingProxyType), "its `copy` is many times faster than `dict`"
    accounts = _updated(directory.accounts.copy(), names, compiled.directory.accounts)
    return replace(
        config,
        directory=replace(directory, accounts=MappingProxyType(accounts)),
        mappings=_updated(dict(config.mappings), names, compiled.mappings),
        imports=_updated(dict(config.imports), names, compiled.imports),
        traces=_updated(dict(config.traces), names, compiled.traces),
        restricted_accounts=config.restricted_accounts.difference(names) | compiled.restricted_accounts,
    )


def _updated(values: dict[str, _T], names: Iterable[str], source: Mapping[str, _T]) -> dict[str, _T]:
    """Make `values` agree with `source` for these names, and return it."""
    for name in names:
        if (value := source.get(name)) is None:
            values.pop(name, None)
        else:
            values[name] = value
    return values
