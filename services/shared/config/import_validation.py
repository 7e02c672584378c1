"""Validates imports and exports across accounts.

An import must name a known account with an export that covers its subject and allows the importer. Imports must not
form a cycle. Cycle detection tracks the subjects that can pass through a whole chain; nats-server compares only
adjacent imports and reports false positives. Subject mappings are ignored because they may be weighted. The engine
limits any loops they cause.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Final, Generic, TypeVar

from msgspec import Struct

from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.imports_exports import Export, Import, ServiceExport, ServiceImport, StreamImport
from services.shared.subjects.tokens import covers, has_wildcard, is_valid_subject
from services.shared.subjects.transform import find_import_error, local_filter, number_wildcards
from services.shared.wire.quote import quote

CYCLE_STEPS_MAX: Final = 100_000
"""Maximum number of imports visited by cycle detection. Configurations that need more are rejected."""
TOKENS_MAX: Final = 255

ExportT = TypeVar("ExportT", bound=Export)
ImportT = TypeVar("ImportT", StreamImport, ServiceImport)
_Accounts = Mapping[str, AccountOptions]


def find_import_export_errors(accounts: Sequence[AccountOptions]) -> Iterator[str]:
    """Yield all errors in nats-server's order: exports before imports, streams before services."""
    known = {account.name: account for account in accounts}
    for account in accounts:
        for stream in account.stream_exports:
            yield from _export_errors(stream, "stream", known)
    for account in accounts:
        for service in account.service_exports:
            yield from _export_errors(service, "service", known)
            yield from _latency_errors(service, account.service_exports)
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
        exports=lambda account: account.stream_exports,
        check=_check_stream_import,
    )
    services: _ImportKind[ServiceImport] = _ImportKind(
        name="service",
        imports=lambda account: account.service_imports,
        exports=lambda account: account.service_exports,
        check=_check_service_import,
    )
    yield from _invalid_imports(streams, known)
    yield from _invalid_imports(services, known)


def _latency_errors(service: ServiceExport, exports: Sequence[ServiceExport]) -> Iterator[str]:
    """Check that the service is a singleton and its results subject is a literal that is not itself a service."""
    if service.latency is None:
        return
    results = service.latency.results
    error = None
    if has_wildcard(results) or not is_valid_subject(results) or find_export(exports, results) is not None:
        error = "invalid publish subject"
    elif service.response_type != "Singleton":
        error = "bad service response type"
    if error is not None:
        prefix = f"Error adding service latency sampling for {quote(service.subject)}"
        yield f"{prefix} on subject {quote(results)}: {error}"


class _ValidImports(Generic[ImportT]):
    """The imports validated so far."""

    def __init__(self, names: Iterable[str]) -> None:
        self.by_account: dict[str, list[ImportT]] = {name: [] for name in names}
        self._names: set[tuple[str, str, str]] = set()

    def add(self, imported: ImportT, importer: str) -> None:
        self.by_account[importer].append(imported)
        self._names.add((importer, imported.account, imported.subject))

    def has_same_subject(self, imported: ImportT, importer: str) -> bool:
        """Return whether `importer` already imports this subject from the same account."""
        return (importer, imported.account, imported.subject) in self._names


class _ImportKind(Struct, Generic[ImportT], frozen=True, kw_only=True):
    """The differences between stream and service imports. `check` runs on authorized imports only."""

    name: str
    imports: Callable[[AccountOptions], Sequence[ImportT]]
    exports: Callable[[AccountOptions], Sequence[Export]]
    check: Callable[[ImportT, str, _ValidImports[ImportT]], str | None]


def _invalid_imports(kind: _ImportKind[ImportT], known: _Accounts) -> Iterator[InvalidImport]:
    """Validate imports in order, so that a cycle is reported for the import that closes it."""
    accepted: _ValidImports[ImportT] = _ValidImports(known)
    for account in known.values():
        for imported in kind.imports(account):
            exporter = known.get(imported.account)
            if exporter is None:
                text = f"{quote(imported.account)} account not defined for {kind.name} import"
                yield InvalidImport(account.name, imported, text)
                continue
            error: str | None = f"{kind.name} import not authorized"
            if is_import_authorized(kind.exports(exporter), imported, importer=account.name):
                error = kind.check(imported, account.name, accepted)
            if error is None:
                accepted.add(imported, account.name)
            else:
                text = f"Error adding {kind.name} import {quote(imported.subject)}: {error}"
                yield InvalidImport(account.name, imported, text)


def is_import_authorized(exports: Sequence[Export], imported: Import, *, importer: str) -> bool:
    """Return whether one of `exports` covers the import and allows `importer`."""
    if not is_valid_subject(imported.subject):
        return False
    export = find_export(exports, imported.subject)
    return export is not None and allows_importer(export, importer=importer, subject=imported.subject)


def find_export(exports: Sequence[ExportT], subject: str) -> ExportT | None:
    """Return the export that equals `subject`, or else the narrowest one that covers it."""
    found: ExportT | None = None
    for export in exports:
        if export.subject == subject:
            return export
        if covers(export.subject, subject) and (found is None or covers(found.subject, export.subject)):
            found = export
    return found


def allows_importer(export: Export, *, importer: str, subject: str) -> bool:
    """Return whether `importer` may import `subject`, which `export` must cover."""
    if export.token_required:
        return importer in export.accounts
    if export.account_token_position:
        tokens = subject.split(".")
        index = export.account_token_position - 1
        return index < len(tokens) and tokens[index] == importer
    return not export.accounts or importer in export.accounts


def _export_errors(export: Export, kind: str, known: _Accounts) -> Iterator[str]:
    for name in export.accounts:
        if name not in known:
            yield f"{quote(name)} account not defined for {kind} export"
    position = export.account_token_position
    tokens = export.subject.split(".")
    fits = position == 0 or (0 < position <= len(tokens) and tokens[position - 1] == "*")
    if not fits or not is_valid_subject(export.subject):
        yield f"Error adding {kind} export {quote(export.subject)}: sublist: invalid subject"


def _check_stream_import(imported: StreamImport, importer: str, accepted: _ValidImports[StreamImport]) -> str | None:
    error = find_import_error(subject=imported.subject, to=number_wildcards(imported.to))
    if error is not None:
        mapping = f"from {quote(imported.subject)} to {quote(imported.to)}"
        return f"failed to create mapping transform for stream import subject {mapping}: {error}"
    # Stream imports are not transitive, so only two accounts importing from each other can form a cycle.
    if _is_mutual(imported, importer, accepted.by_account[imported.account]):
        return "import forms a cycle"
    return "stream import already exists" if accepted.has_same_subject(imported, importer) else None


def _is_mutual(imported: StreamImport, importer: str, exporter_imports: Sequence[StreamImport]) -> bool:
    return any(
        other.account == importer
        and intersection(local_filter(other.to), imported.subject) is not None
        and intersection(local_filter(imported.to), other.subject) is not None
        for other in exporter_imports
    )


def _check_service_import(imported: ServiceImport, importer: str, accepted: _ValidImports[ServiceImport]) -> str | None:
    if has_wildcard(imported.subject):
        error = find_import_error(subject=imported.subject, to=number_wildcards(imported.to))
        if error is not None:
            mapping = f"from {quote(imported.to)} to {quote(imported.subject)}"
            return f"failed to create mapping transform for service import subject {mapping}: {error}"
    elif not is_valid_subject(imported.to) or max(imported.to.count("."), imported.subject.count(".")) >= TOKENS_MAX:
        return "sublist: invalid subject"
    return _check_cycle(imported, importer, accepted.by_account)


# Service imports are transitive: a request is forwarded again if it matches another import's local subject.


def _check_cycle(imported: ServiceImport, importer: str, earlier: Mapping[str, Sequence[ServiceImport]]) -> str | None:
    """Follow every import chain that starts at `imported` and return an error if one loops."""
    pending = [(imported.account, imported.subject, frozenset({(importer, imported.account, imported.to)}))]
    steps = 0
    while pending:
        account, subject, visited = pending.pop()
        for next_import in (*earlier[account], *((imported,) if account == importer else ())):
            steps += 1
            if steps > CYCLE_STEPS_MAX:
                return "import forms too many chains"
            matched = intersection(local_filter(next_import.to), subject)
            if matched is None:
                continue
            name = (account, next_import.account, next_import.to)
            if name in visited:
                return "import forms a cycle"
            pending.append((next_import.account, _map_to_exporter(next_import, matched), visited | {name}))
    return None


def _map_to_exporter(imported: ServiceImport, matched: str) -> str:
    """Map `matched`, a subset of the import's local subject, to the exporting account's subject."""
    if not has_wildcard(imported.subject):
        return imported.subject
    local, tokens = number_wildcards(imported.to).split("."), matched.split(".")
    values: dict[int, str] = {}
    for index, token in enumerate(local):
        if token != ">":
            digits = "".join(character for character in token if character.isdigit())
            if token.startswith(("$", "{{")) and digits:
                values[int(digits)] = tokens[index] if index < len(tokens) else "*"
    mapped, number = list[str](), 0
    for token in imported.subject.split("."):
        if token == "*":
            number += 1
            mapped.append(values.get(number, "*"))
        elif token == ">":
            mapped.extend(tokens[len(local) - 1 :])
        else:
            mapped.append(token)
    return ".".join(mapped)


def intersection(one: str, other: str) -> str | None:
    """Return the filter for subjects that match both filters, or None if they are disjoint."""
    tokens: list[str] = []
    left, right = one.split("."), other.split(".")
    for index, (a, b) in enumerate(zip_longest(left, right)):
        if a is None or b is None:
            return None
        if a == ">":
            return ".".join([*tokens, *right[index:]])
        if b == ">":
            return ".".join([*tokens, *left[index:]])
        if a != b and "*" not in (a, b):
            return None
        tokens.append(b if a == "*" else a)
    return ".".join(tokens)
