"""Validates imports and exports across accounts.

An import must name a known account with an export that covers its subject and allows the importer. Imports must not
form a cycle.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Final, Generic, TypeVar

from msgspec import Struct

from natsfleet.shared.config.import_cycles import ImportT, OwnedImport, ServiceCycles, StreamCycles
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.imports_exports import Export, Import, ServiceExport, ServiceImport, StreamImport
from natsfleet.shared.subjects.cover_index import TOO_MANY_LAYOUTS, CoverIndex
from natsfleet.shared.subjects.tokens import covers, has_wildcard, is_valid_subject
from natsfleet.shared.subjects.transform import find_import_error, number_wildcards
from natsfleet.shared.wire.quote import quote

ExportT = TypeVar("ExportT", bound=Export, covariant=True)
TOKENS_MAX: Final = 255

_Accounts = Mapping[str, AccountOptions]


class ExportIndex(Generic[ExportT]):
    """The stream exports or the service exports of one account."""

    def __init__(self, exports: Sequence[ExportT]) -> None:
        self._exports = exports
        self._subjects = CoverIndex(export.subject for export in exports)
        self._importers = [frozenset(export.accounts) for export in exports]
        self._last_positions = {export.subject: position for position, export in enumerate(exports)}
        self.is_too_complex: Final = self._subjects.is_too_complex

    def find(self, subject: str) -> ExportT | None:
        """Return the first export that equals `subject`, or else the last of the narrowest ones that cover it."""
        position = self._find_position(subject)
        return None if position is None else self._exports[position]

    def allows(self, subject: str, *, importer: str) -> bool:
        """Return whether there is an export for `subject` that `importer` may use."""
        position = self._find_position(subject)
        if position is None:
            return False
        export, importers = self._exports[position], self._importers[position]
        if export.token_required:
            return importer in importers
        if export.account_token_position:
            tokens = subject.split(".")
            index = export.account_token_position - 1
            return index < len(tokens) and tokens[index] == importer
        return not importers or importer in importers

    def _find_position(self, subject: str) -> int | None:
        if (position := self._subjects.find_equal(subject)) is not None:
            return position
        narrowest: str | None = None
        for position in self._subjects.find_covering(subject):
            if narrowest is None or covers(narrowest, self._exports[position].subject):
                narrowest = self._exports[position].subject
        return None if narrowest is None else self._last_positions[narrowest]


class AccountExports:
    """The exports of several accounts. Those of one account are indexed when they are first used."""

    def __init__(self, accounts: Mapping[str, AccountOptions]) -> None:
        self.streams: Final = cache(lambda name: ExportIndex(accounts[name].stream_exports))
        self.services: Final = cache(lambda name: ExportIndex(accounts[name].service_exports))

    def of_exporter(self, imported: Import) -> ExportIndex[Export]:
        """Return the exports that an import can refer to. Its account must be known."""
        return (self.services if isinstance(imported, ServiceImport) else self.streams)(imported.account)

    def find_service(self, imported: ServiceImport) -> ServiceExport | None:
        """Return the export of a service import. Its account must be known."""
        return self.services(imported.account).find(imported.subject)


def find_import_export_errors(accounts: Sequence[AccountOptions]) -> Iterator[str]:
    """Yield all errors in nats-server's order: exports before imports, streams before services."""
    known = {account.name: account for account in accounts}
    exports = AccountExports(known)
    for name in (name for name, account in known.items() if account.stream_exports or account.service_exports):
        for kind, index in (("stream", exports.streams(name)), ("service", exports.services(name))):
            if index.is_too_complex:
                yield f"The {kind} exports of account {quote(name)} have {TOO_MANY_LAYOUTS}"
                return
    for account in accounts:
        for stream in account.stream_exports:
            yield from _export_errors(stream, "stream", known)
    for account in accounts:
        for service in account.service_exports:
            yield from _export_errors(service, "service", known)
            yield from _latency_errors(service, exports.services(account.name))
    yield from (error.text for error in find_invalid_imports(known))


class InvalidImport(Struct, frozen=True):
    """An invalid import, with the importing account and the error message."""

    importer: str
    imported: Import
    text: str


def find_invalid_imports(known: _Accounts) -> Iterator[InvalidImport]:
    """Yield invalid stream imports, then invalid service imports."""
    streams: _ImportKind[StreamImport] = _ImportKind(
        name="stream",
        imports=lambda account: account.stream_imports,
        check_subjects=_check_stream_subjects,
        cycles=StreamCycles,
        allows_repeats=False,
    )
    services: _ImportKind[ServiceImport] = _ImportKind(
        name="service",
        imports=lambda account: account.service_imports,
        check_subjects=_check_service_subjects,
        cycles=ServiceCycles,
        allows_repeats=True,
    )
    yield from _invalid_imports(streams, known)
    yield from _invalid_imports(services, known)


def _latency_errors(service: ServiceExport, exports: ExportIndex[ServiceExport]) -> Iterator[str]:
    """Check that the service is a singleton and its results subject is a literal that is not itself a service."""
    if service.latency is None:
        return
    results = service.latency.results
    error = None
    if has_wildcard(results) or not is_valid_subject(results) or exports.find(results) is not None:
        error = "invalid publish subject"
    elif service.response_type != "Singleton":
        error = "bad service response type"
    if error is not None:
        prefix = f"Error adding service latency sampling for {quote(service.subject)}"
        yield f"{prefix} on subject {quote(results)}: {error}"


class _ImportKind(Struct, Generic[ImportT], frozen=True, kw_only=True):
    """The differences between stream and service imports. `allows_repeats`: a subject may be imported twice."""

    name: str
    imports: Callable[[AccountOptions], Sequence[ImportT]]
    check_subjects: Callable[[ImportT], str | None]
    cycles: Callable[[Sequence[OwnedImport[ImportT]]], StreamCycles | ServiceCycles]
    allows_repeats: bool


class _ImportedSubject(Struct, frozen=True):
    importer: str
    exporter: str
    subject: str


def _invalid_imports(kind: _ImportKind[ImportT], known: _Accounts) -> Iterator[InvalidImport]:
    """Validate imports in order, so that a cycle is reported for the import that closes it."""
    imports = [OwnedImport(account.name, imported) for account in known.values() for imported in kind.imports(account)]
    exports, cycles, accepted = AccountExports(known), kind.cycles(imports), set[_ImportedSubject]()
    check_subjects = cache(kind.check_subjects)  # Thousands of accounts may have the same import.
    for position, owned in enumerate(imports):
        importer, imported = owned.importer, owned.imported
        if imported.account not in known:
            text = f"{quote(imported.account)} account not defined for {kind.name} import"
            yield InvalidImport(importer, imported, text)
            continue
        name = _ImportedSubject(importer, imported.account, imported.subject)
        error: str | None = f"{kind.name} import not authorized"
        if is_valid_subject(name.subject) and exports.of_exporter(imported).allows(name.subject, importer=importer):
            error = check_subjects(imported) or cycles.check(position)
        if error is None and name in accepted and not kind.allows_repeats:
            error = f"{kind.name} import already exists"
        if error is None:
            accepted.add(name)
            cycles.accept(position)
        else:
            yield InvalidImport(importer, imported, f"Error adding {kind.name} import {quote(name.subject)}: {error}")


def _export_errors(export: Export, kind: str, known: _Accounts) -> Iterator[str]:
    for name in export.accounts:
        if name not in known:
            yield f"{quote(name)} account not defined for {kind} export"
    position = export.account_token_position
    tokens = export.subject.split(".")
    fits = position == 0 or (0 < position <= len(tokens) and tokens[position - 1] == "*")
    if not fits or not is_valid_subject(export.subject):
        yield f"Error adding {kind} export {quote(export.subject)}: sublist: invalid subject"


def _check_stream_subjects(imported: StreamImport) -> str | None:
    error = find_import_error(subject=imported.subject, to=number_wildcards(imported.to))
    if error is not None:
        mapping = f"from {quote(imported.subject)} to {quote(imported.to)}"
        return f"failed to create mapping transform for stream import subject {mapping}: {error}"
    return None


def _check_service_subjects(imported: ServiceImport) -> str | None:
    if has_wildcard(imported.subject):
        error = find_import_error(subject=imported.subject, to=number_wildcards(imported.to))
        if error is not None:
            mapping = f"from {quote(imported.to)} to {quote(imported.subject)}"
            return f"failed to create mapping transform for service import subject {mapping}: {error}"
    elif not is_valid_subject(imported.to) or max(imported.to.count("."), imported.subject.count(".")) >= TOKENS_MAX:
        return "sublist: invalid subject"
    return None
