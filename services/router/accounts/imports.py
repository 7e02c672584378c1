"""Resolve stream and service imports. A service import takes its response settings from the matching export."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.steps import Steps, map_in_steps

if TYPE_CHECKING:
    from natsfleet.shared.config.import_validation import AccountExports
    from natsfleet.shared.config.options.accounts import AccountOptions
    from natsfleet.shared.config.options.imports_exports import InactiveImport, ServiceLatency, ValidityPeriod

_SINGLE: Final = "Singleton"


class ResolvedStreamImport(Struct, frozen=True):
    """A stream import: `subject` in the exporting account appears locally as `to`."""

    exporter: str
    subject: str
    to: str
    allow_trace: bool = False
    period: ValidityPeriod | None = None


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
    period: ValidityPeriod | None = None


class AccountImports(Struct, frozen=True, kw_only=True):
    """All imports of one account."""

    streams: tuple[ResolvedStreamImport, ...] = ()
    services: tuple[ResolvedServiceImport, ...] = ()
    inactive: tuple[InactiveImport, ...] = ()
    cluster: str = ""
    """Named in `Nats-Request-Info`, if set. nats-server places a new stream in the cluster of the request."""

    @property
    def shares(self) -> bool:
        """Whether any service import shares client info with the exporter."""
        return any(service.share for service in self.services)


NO_IMPORTS: Final = AccountImports()


def imports_by_account(options: Options) -> Steps[dict[str, AccountImports]]:
    """Resolve the imports of every account that has any. The options must already be validated."""
    importers = [
        account
        for account in options.accounts
        if account.stream_imports or account.service_imports or _inactive(account)
    ]
    if not importers:
        return {}
    from natsfleet.shared.config.import_validation import AccountExports  # Lazy import.

    exports = AccountExports({account.name: account for account in options.accounts})
    return dict(
        (yield from map_in_steps(lambda account: (account.name, _resolve_imports(account, exports)), importers))
    )


def _inactive(account: AccountOptions) -> tuple[InactiveImport, ...]:
    return () if account.claims is None else account.claims.inactive_imports


def _resolve_imports(account: AccountOptions, exports: AccountExports) -> AccountImports:
    from natsfleet.shared.subjects.transform import number_wildcards  # Lazy import.

    streams = tuple(
        ResolvedStreamImport(
            stream.account, stream.subject, number_wildcards(stream.to), stream.allow_trace, stream.period
        )
        for stream in account.stream_imports
    )
    services = []
    for service in account.service_imports:
        export = exports.find_service(service)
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
                service.period,
            )
        )
    return AccountImports(streams=streams, services=tuple(services), inactive=_inactive(account))
