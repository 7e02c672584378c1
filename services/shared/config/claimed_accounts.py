"""Which accounts the JWTs of a node make, judged beside each other (reference: security 3.9, 3.11). Pure.

An account counts once a trusted operator has issued it. Its imports are judged as those of a file, but one that nobody
grants is left out instead of stopping the node, since whoever exports may change that without asking.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from services.shared.config.activations import is_activated
from services.shared.config.crossings import covering_export, find_import_faults
from services.shared.config.options.accounts import AccountClaims, AccountOptions
from services.shared.config.options.crossings import Export, Import, ServiceImport
from services.shared.config.options.node import Options

UNKNOWN_YET: Final = AccountClaims(jwt="", issuer="")
"""A system account whose JWT has still to come. Who has its own key can send it."""

_SomeExport = TypeVar("_SomeExport", bound=Export)


def with_claimed_accounts(options: Options) -> Options:
    """The options with the accounts that trusted operators have issued, and with their system account."""
    operators = options.operators
    issuers = operators.issuers
    issued = [account for account in operators.preloads if account.claims and account.claims.issuer in issuers]
    system_account = options.system_account or operators.system_account
    if operators.finds_accounts and system_account not in ("", *(account.name for account in issued)):
        issued.append(AccountOptions(name=system_account, claims=UNKNOWN_YET))
    return replace(
        options,
        accounts=(*options.accounts, *_judged({account.name: account for account in issued})),
        system_account=system_account,
        operators=replace(operators, preloads=()),
    )


def _judged(known: Mapping[str, AccountOptions]) -> list[AccountOptions]:
    """The accounts with those imports only that can be, and with those in their private exports who showed a token."""
    wrong: dict[str, list[Import]] = {}
    shown: dict[tuple[str, Export], list[str]] = {}
    for importer in known.values():
        asked: tuple[Import, ...] = (*importer.stream_imports, *importer.service_imports)
        for imported in asked:
            exporter = known.get(imported.account)
            export = None if exporter is None else covering_export(_exports(exporter, imported), imported.subject)
            if exporter is None or export is None or not export.token_required:
                continue
            if is_activated(imported, importer=importer, exporter=exporter, export=export):
                shown.setdefault((exporter.name, export), []).append(importer.name)
            else:
                wrong.setdefault(importer.name, []).append(imported)

    def opened(account: AccountOptions, exports: Sequence[_SomeExport]) -> tuple[_SomeExport, ...]:
        return tuple(replace(each, accounts=tuple(shown.get((account.name, each), each.accounts))) for each in exports)

    if shown:
        known = {
            name: replace(
                account,
                stream_exports=opened(account, account.stream_exports),
                service_exports=opened(account, account.service_exports),
            )
            for name, account in known.items()
        }
    known = {name: _without(account, wrong.get(name, [])) for name, account in known.items()}
    wrong.clear()
    for fault in find_import_faults(known):
        wrong.setdefault(fault.importer, []).append(fault.imported)
    return [_without(account, wrong.get(account.name, [])) for account in known.values()]


def _exports(account: AccountOptions, imported: Import) -> Sequence[Export]:
    return account.service_exports if isinstance(imported, ServiceImport) else account.stream_exports


def _without(account: AccountOptions, wrong: Sequence[Import]) -> AccountOptions:
    if not wrong or account.claims is None:
        return account
    return replace(
        account,
        stream_imports=tuple(each for each in account.stream_imports if each not in wrong),
        service_imports=tuple(each for each in account.service_imports if each not in wrong),
        claims=replace(account.claims, complete=False),
    )
