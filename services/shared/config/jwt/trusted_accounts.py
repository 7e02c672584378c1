"""Selects the JWT accounts issued by trusted operators and authorizes their imports.

Imports are validated as in the config file, except that an invalid one is dropped instead of failing startup: the
exporter can change its JWT at any time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from services.shared.config.import_validation import find_export, find_invalid_imports
from services.shared.config.jwt.activations import is_activated
from services.shared.config.options.accounts import AccountClaims, AccountOptions
from services.shared.config.options.imports_exports import Export, Import, ServiceImport
from services.shared.config.options.node import Options

PLACEHOLDER_CLAIMS: Final = AccountClaims(jwt="", issuer="")
"""Claims of a system account whose JWT has not arrived yet. A holder of the account's key can push it."""

_ExportT = TypeVar("_ExportT", bound=Export)


def with_trusted_accounts(options: Options) -> Options:
    """Return `options` with the system account and all accounts issued by trusted operators."""
    operators = options.operators
    issuers = operators.issuers
    issued = [account for account in operators.preloads if account.claims and account.claims.issuer in issuers]
    system_account = options.system_account or operators.system_account
    if operators.has_dynamic_resolver and system_account not in ("", *(account.name for account in issued)):
        issued.append(AccountOptions(name=system_account, claims=PLACEHOLDER_CLAIMS))
    return replace(
        options,
        accounts=(*options.accounts, *_authorize_imports({account.name: account for account in issued})),
        system_account=system_account,
        operators=replace(operators, preloads=()),
    )


def _authorize_imports(known: Mapping[str, AccountOptions]) -> list[AccountOptions]:
    """Drop invalid imports, and add importers with valid activation tokens to the private exports."""
    invalid: dict[str, list[Import]] = {}
    activated: dict[tuple[str, Export], list[str]] = {}
    for importer in known.values():
        imports: tuple[Import, ...] = (*importer.stream_imports, *importer.service_imports)
        for imported in imports:
            exporter = known.get(imported.account)
            export = None if exporter is None else find_export(_exports(exporter, imported), imported.subject)
            if exporter is None or export is None or not export.token_required:
                continue
            if is_activated(imported, importer=importer, exporter=exporter, export=export):
                activated.setdefault((exporter.name, export), []).append(importer.name)
            else:
                invalid.setdefault(importer.name, []).append(imported)

    def with_importers(account: AccountOptions, exports: Sequence[_ExportT]) -> tuple[_ExportT, ...]:
        return tuple(
            replace(item, accounts=tuple(activated.get((account.name, item), item.accounts))) for item in exports
        )

    if activated:
        known = {
            name: replace(
                account,
                stream_exports=with_importers(account, account.stream_exports),
                service_exports=with_importers(account, account.service_exports),
            )
            for name, account in known.items()
        }
    known = {name: _drop_imports(account, invalid.get(name, [])) for name, account in known.items()}
    invalid.clear()
    for error in find_invalid_imports(known):
        invalid.setdefault(error.importer, []).append(error.imported)
    return [_drop_imports(account, invalid.get(account.name, [])) for account in known.values()]


def _exports(account: AccountOptions, imported: Import) -> Sequence[Export]:
    return account.service_exports if isinstance(imported, ServiceImport) else account.stream_exports


def _drop_imports(account: AccountOptions, invalid: Sequence[Import]) -> AccountOptions:
    if not invalid or account.claims is None:
        return account
    return replace(
        account,
        stream_imports=tuple(item for item in account.stream_imports if item not in invalid),
        service_imports=tuple(item for item in account.service_imports if item not in invalid),
        claims=replace(account.claims, complete=False),
    )
