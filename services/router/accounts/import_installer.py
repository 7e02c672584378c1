"""Installs imports in the engine, follows the validity periods of their activation tokens and logs inactive imports.

Only changed accounts are recompiled, and they are installed atomically so that two configurations are never mixed.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from natsfleet.router.accounts.imports import NO_IMPORTS, AccountImports, ResolvedServiceImport, ResolvedStreamImport
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.engine.native import ForwardingEngine, Imports
from natsfleet.shared.engine.rule_specs import LatencySpec, ServiceImportSpec, StreamImportSpec
from natsfleet.shared.process.steps import Steps, map_in_steps
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.base62 import short_hash

if TYPE_CHECKING:
    from natsfleet.shared.config.options.imports_exports import ServiceLatency


class _Compiled(NamedTuple):
    source: AccountImports
    imports: Imports


class ImportInstaller:
    """`wall_s` returns Unix seconds. The owner calls `refresh` at `next_change_s`, and again after `on_schedule`."""

    def __init__(
        self,
        engine: ForwardingEngine,
        numbers: AccountNumbers,
        *,
        server_name: str,
        log: Logger,
        wall_s: Callable[[], int],
    ) -> None:
        self._engine = engine
        self._numbers = numbers
        self._server_name = server_name
        self._log = log
        self._wall_s = wall_s
        self._timed: dict[str, AccountImports] = {}
        self._change_s: dict[str, int] = {}
        self._problems: dict[str, dict[str, str]] = {}
        self._ahead: dict[str, _Compiled] = {}
        self.on_schedule: Callable[[], None] = lambda: None

    def compile_ahead(
        self, *, before: Mapping[str, AccountImports], after: Mapping[str, AccountImports], installed: Container[str]
    ) -> Steps[None]:
        """Shorten the next `install`. Imports with a validity period or a new account are left to it."""
        self._ahead = ahead = {}

        def compile_account(name: str) -> None:
            imports = after[name]
            if imports == before.get(name) or imports.inactive or name not in installed:
                return
            if all(item.period is None and item.exporter in installed for item in _all(imports)):
                ahead[name] = _Compiled(imports, self._compile(name, imports, now_s=0))

        yield from map_in_steps(compile_account, list(after))

    def install(self, *, before: Mapping[str, AccountImports], after: Mapping[str, AccountImports]) -> None:
        """Install the imports that changed. Every referenced account must already be installed."""
        self._install(
            {
                name: after.get(name, NO_IMPORTS)
                for name in dict.fromkeys((*before, *after))
                if before.get(name, NO_IMPORTS) != after.get(name, NO_IMPORTS)
            }
        )

    def next_change_s(self) -> int | None:
        """Return when the next activation token starts or expires."""
        return min(self._change_s.values(), default=None)

    def refresh(self) -> None:
        """Reinstall the accounts with a token that has started or expired."""
        now_s = self._wall_s()
        self._install({name: self._timed[name] for name, at_s in self._change_s.items() if at_s <= now_s})

    def _install(self, changed: Mapping[str, AccountImports]) -> None:
        if not changed:
            return
        now_s = self._wall_s()
        ahead, self._ahead = self._ahead, {}
        ready = {name: each.imports for name, each in ahead.items() if each.source is changed.get(name)}
        self._engine.install_imports(
            {
                self._numbers.number(name): ready.get(name) or self._compile(name, imports, now_s)
                for name, imports in changed.items()
            }
        )
        for name, imports in changed.items():
            if name not in ready or name in self._timed or name in self._problems:
                self._schedule(name, imports, now_s)
                self._report(name, imports, now_s)

    def _schedule(self, name: str, imports: AccountImports, now_s: int) -> None:
        periods = [item.period for item in _all(imports) if item.period is not None]
        times = [at_s for period in periods for at_s in (period.not_before_s, period.expires_s) if at_s > now_s]
        if times:
            self._timed[name], self._change_s[name] = imports, min(times)
            self.on_schedule()
        elif self._timed.pop(name, None) is not None:
            del self._change_s[name]

    def _report(self, name: str, imports: AccountImports, now_s: int) -> None:
        """Log each import that became inactive or active again."""
        problems = {_label(item.imported.subject, item.imported.account): item.reason for item in imports.inactive}
        active = set()
        for item in _all(imports):
            if problem := _find_problem(item, now_s):
                problems[_label(item.subject, item.exporter)] = problem
            else:
                active.add(_label(item.subject, item.exporter))
        logged = self._problems.pop(name, {})
        for label, problem in problems.items():
            if logged.get(label) != problem:
                self._log.warn(f"Account [{name}] {label} is inactive: {problem}", About(name))
        for label in (logged.keys() - problems.keys()) & active:
            self._log.info(f"Account [{name}] {label} is active", About(name))
        if problems:
            self._problems[name] = problems

    def _compile(self, name: str, imports: AccountImports, now_s: int) -> Imports:
        from natsfleet.shared.wire.json_text import encode_json  # Lazy import.

        number = self._numbers.number
        return Imports(
            # The JSON text that follows `"acc":` in the header.
            name=encode_json(name) + (b',"cluster":' + encode_json(imports.cluster) if imports.cluster else b""),
            server=encode_json(self._server_name),
            streams=[
                StreamImportSpec(
                    number(stream.exporter), stream.subject.encode(), stream.to.encode(), stream.allow_trace
                )
                for stream in imports.streams
                if not _find_problem(stream, now_s)
            ],
            services=[
                ServiceImportSpec(
                    number(service.exporter),
                    service.subject.encode(),
                    service.to.encode(),
                    "streamed" if service.streamed else "singleton",
                    service.threshold_ns,
                    service.share,
                    _latency_rule(service.latency, self._server_name),
                    service.allow_trace,
                )
                for service in imports.services
                if not _find_problem(service, now_s)
            ],
        )


def _all(imports: AccountImports) -> Iterator[ResolvedStreamImport | ResolvedServiceImport]:
    yield from imports.streams
    yield from imports.services


def _find_problem(imported: ResolvedStreamImport | ResolvedServiceImport, now_s: int) -> str:
    return "" if imported.period is None else imported.period.find_problem(now_s)


def _label(subject: str, exporter: str) -> str:
    from natsfleet.shared.wire.quote import quote  # Lazy import.

    return f"import of {quote(subject)} from account {quote(exporter)}"


def _latency_rule(latency: ServiceLatency | None, server_name: str) -> LatencySpec | None:
    if latency is None:
        return None
    return LatencySpec(
        latency.results.encode(), latency.sampling or "headers", f".{short_hash(server_name)}.T".encode()
    )
