"""Finds the export that an import refers to, without visiting the other exports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final, Generic, TypeVar

from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.imports_exports import Export, Import, ServiceExport, ServiceImport
from services.shared.subjects.cover_index import CoverIndex
from services.shared.subjects.tokens import covers

ExportT = TypeVar("ExportT", bound=Export, covariant=True)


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
