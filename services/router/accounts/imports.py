"""Compile stream and service imports for the engine.

A service import takes its response settings from the matching export. Only changed accounts are recompiled, and they
are installed atomically so that two configurations are never mixed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from services.shared.accounts.registry import AccountNumbers
from services.shared.config.options.node import Options
from services.shared.engine.forwarding import EngineControl
from services.shared.engine.rules import compile_imports

if TYPE_CHECKING:
    from services.shared.config.options.accounts import AccountOptions
    from services.shared.config.options.imports_exports import ServiceLatency

_SINGLE: Final = "Singleton"


class ResolvedStreamImport(Struct, frozen=True):
    """A stream import: `subject` in the exporting account appears locally as `to`."""

    exporter: str
    subject: str
    to: str
    allow_trace: bool = False


class ResolvedServiceImport(Struct, frozen=True):
    """A service import: requests on `to` go to `subject` in the exporting account."""

    exporter: str
    subject: str
    to: str
    streamed: bool
    threshold_ns: int
    share: bool
    latency: ServiceLatency | None = None
    allow_trace: bool = False


class AccountImports(Struct, frozen=True, kw_only=True):
    """All imports of one account."""

    streams: tuple[ResolvedStreamImport, ...] = ()
    services: tuple[ResolvedServiceImport, ...] = ()
    cluster: str = ""
    """Named in `Nats-Request-Info`, if set. nats-server places a new stream in the cluster of the request."""

    @property
    def shares(self) -> bool:
        """Whether any service import shares client info with the exporter."""
        return any(service.share for service in self.services)


NO_IMPORTS: Final = AccountImports()


def imports_by_account(options: Options) -> dict[str, AccountImports]:
    """Resolve the imports of every account that has any. The options must already be validated."""
    importers = [account for account in options.accounts if account.stream_imports or account.service_imports]
    if not importers:
        return {}
    accounts = {account.name: account for account in options.accounts}
    return {account.name: _resolve_imports(account, accounts) for account in importers}


def _resolve_imports(account: AccountOptions, accounts: Mapping[str, AccountOptions]) -> AccountImports:
    from services.shared.config.import_validation import find_export  # Lazy import.
    from services.shared.subjects.transform import number_wildcards

    streams = tuple(
        ResolvedStreamImport(stream.account, stream.subject, number_wildcards(stream.to), stream.allow_trace)
        for stream in account.stream_imports
    )
    services = []
    for service in account.service_imports:
        export = find_export(accounts[service.account].service_exports, service.subject)
        if export is None:
            raise ValueError(f"account {service.account} does not export {service.subject} to {account.name}")
        streamed, threshold_ns = export.response_type != _SINGLE, export.response_threshold_ns
        to = number_wildcards(service.to) if "*" in service.subject.split(".") else service.to
        services.append(
            ResolvedServiceImport(
                service.account,
                service.subject,
                to,
                streamed,
                threshold_ns,
                service.share,
                export.latency,
                export.allow_trace,
            )
        )
    return AccountImports(streams=streams, services=tuple(services))


def _latency_config(latency: ServiceLatency | None) -> tuple[bytes, int | None] | None:
    return None if latency is None else (latency.results.encode(), latency.sampling or None)


def install_imports(
    engine: EngineControl,
    numbers: AccountNumbers,
    *,
    server_name: str,
    before: Mapping[str, AccountImports],
    after: Mapping[str, AccountImports],
) -> None:
    """Install the imports that changed. Every referenced account must already be installed."""
    if not before and not after:
        return
    from services.shared.wire.json_text import encode_json  # Lazy import.

    def requester(name: str) -> bytes:
        """The JSON text that follows `"acc":` in the header."""
        cluster = after.get(name, NO_IMPORTS).cluster
        return encode_json(name) + (b',"cluster":' + encode_json(cluster) if cluster else b"")

    changes = [
        (
            numbers.number(name),
            compile_imports(
                name=requester(name),
                server=encode_json(server_name),
                streams=[
                    (numbers.number(stream.exporter), stream.subject.encode(), stream.to.encode(), stream.allow_trace)
                    for stream in after.get(name, NO_IMPORTS).streams
                ],
                services=[
                    (
                        numbers.number(service.exporter),
                        service.subject.encode(),
                        service.to.encode(),
                        service.streamed,
                        service.threshold_ns,
                        service.share,
                        _latency_config(service.latency),
                        service.allow_trace,
                    )
                    for service in after.get(name, NO_IMPORTS).services
                ],
            ),
        )
        for name in dict.fromkeys((*before, *after))
        if before.get(name, NO_IMPORTS) != after.get(name, NO_IMPORTS)
    ]
    if changes:
        engine.install_imports(changes)
