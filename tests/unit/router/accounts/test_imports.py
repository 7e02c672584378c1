"""Resolving imports against exports and installing them incrementally."""

from __future__ import annotations

from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.accounts.imports import (
    AccountImports,
    ResolvedServiceImport,
    ResolvedStreamImport,
    imports_by_account,
)
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.imports_exports import ServiceExport, ServiceImport, StreamExport, StreamImport
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.steps import run_at_once
from natsfleet.shared.telemetry.log import Logger
from tests.kit.stepped_engine import SteppedEngine

EXPORTER = AccountOptions(
    name="E",
    stream_exports=(StreamExport(subject="s.>"),),
    service_exports=(
        ServiceExport(subject="q.>", response_threshold_ns=7),
        ServiceExport(subject="q.many", response_type="Streamed"),
    ),
)
IMPORTER = AccountOptions(
    name="I",
    stream_imports=(StreamImport(account="E", subject="s.*.*", to="x.$2.$1"),),
    service_imports=(
        ServiceImport(account="E", subject="q.many", to="many.*", share=True),
        ServiceImport(account="E", subject="q.*", to="one.*"),
    ),
)


def test_import_uses_response_settings_of_export() -> None:
    assert run_at_once(imports_by_account(Options(accounts=(EXPORTER, IMPORTER)))) == {
        "I": AccountImports(
            streams=(ResolvedStreamImport("E", "s.*.*", "x.$2.$1"),),
            services=(
                ResolvedServiceImport("E", "q.many", "many.*", True, 120_000_000_000, True),
                ResolvedServiceImport("E", "q.*", "one.$1", False, 7, False),
            ),
        )
    }
    assert run_at_once(imports_by_account(Options(accounts=(EXPORTER,)))) == {}


class RecordingEngine(SteppedEngine):
    """An engine that records which accounts had imports installed."""

    def install_imports(self, changes):  # type: ignore[no-untyped-def]
        self.installed = list(changes)
        self._engine.install_imports(changes)


def test_only_accounts_whose_imports_changed_are_installed() -> None:
    stream = ResolvedStreamImport("E", "s", "s")
    one, other = AccountImports(streams=(stream,)), AccountImports(streams=(ResolvedStreamImport("E", "s", "t"),))
    engine = RecordingEngine(Options())
    numbers = AccountNumbers()
    for name in ("E", "A", "B", "C"):
        engine.install_account(numbers.number(name))

    installer = ImportInstaller(engine, numbers, server_name="N", log=Logger(print), wall_s=lambda: 0)

    def installed(before: dict[str, AccountImports], after: dict[str, AccountImports]) -> list[str]:
        engine.installed = []
        installer.install(before=before, after=after)
        return [numbers.name(number) for number in engine.installed]

    assert installed({}, {"A": one, "B": one}) == ["A", "B"]
    assert installed({"A": one, "B": one}, {"A": one, "B": one}) == []
    assert installed({"A": one, "B": one}, {"B": other, "C": one}) == ["A", "B", "C"]
