"""Account imports and exports."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from services.shared.config.units import SECOND


class StreamExport(Struct, frozen=True, kw_only=True):
    """A stream export, restricted to `accounts` if any are listed.

    If `account_token_position` (1-based) is set, that token of the imported subject must be the importer's name. With
    `token_required`, only `accounts` may import; it lists those with a valid activation token.
    """

    subject: str
    accounts: tuple[str, ...] = ()
    account_token_position: int = 0
    token_required: bool = False


class ServiceLatency(Struct, frozen=True, kw_only=True):
    """Service latency tracking: `sampling` percent of requests are measured and reported on `results`.

    Requests with tracing headers are always measured, even if `sampling` is 0.
    """

    results: str
    sampling: int = 100


class ServiceExport(Struct, frozen=True, kw_only=True):
    """A service export. Access rules are the same as for `StreamExport`."""

    subject: str
    accounts: tuple[str, ...] = ()
    account_token_position: int = 0
    token_required: bool = False
    response_type: str = "Singleton"
    response_threshold_ns: int = 120 * SECOND
    latency: ServiceLatency | None = None
    allow_trace: bool = False
    """Whether message traces show deliveries in the exporting account."""


class StreamImport(Struct, frozen=True, kw_only=True):
    """Imports `subject` from `account` as `to`, in which `$n` refers to a wildcard of `subject`.

    With `allow_trace`, the exporter's message traces show deliveries in this account.
    """

    account: str
    subject: str
    to: str
    allow_trace: bool = False


class ServiceImport(Struct, frozen=True, kw_only=True):
    """Forwards requests on the local subject `to` to `subject` in `account`. `share` adds the requester's details."""

    account: str
    subject: str
    to: str
    share: bool = False


Export: TypeAlias = StreamExport | ServiceExport


Import: TypeAlias = StreamImport | ServiceImport
