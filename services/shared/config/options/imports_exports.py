"""Account imports and exports."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeAlias

from msgspec import Struct

from natsfleet.shared.config.units import SECOND

if TYPE_CHECKING:
    from natsfleet.shared.identity.claim_rules import Revocations


class ValidityPeriod(Struct, frozen=True, kw_only=True):
    """When an activation token is valid, in Unix seconds. 0 means no limit."""

    not_before_s: int = 0
    expires_s: int = 0

    def find_problem(self, now_s: int) -> str:
        """Return why the token is not valid now, or an empty string if it is."""
        if self.expires_s and now_s >= self.expires_s:
            return "the activation token has expired"
        return "the activation token is not yet valid" if now_s < self.not_before_s else ""


class Activation(Struct, frozen=True, kw_only=True):
    """A verified activation token that fits its import. `issuer_account` is set if `issuer` is a signing key."""

    issuer: str
    issuer_account: str
    issued_s: int
    period: ValidityPeriod | None


class StreamExport(Struct, frozen=True, kw_only=True):
    """A stream export, restricted to `accounts` if any are listed.

    If `account_token_position` (1-based) is set, that token of the imported subject must be the importer's name. With
    `token_required`, only `accounts` may import; it lists those with a valid activation token that is not in
    `revocations`.
    """

    subject: str
    accounts: tuple[str, ...] = ()
    account_token_position: int = 0
    token_required: bool = False
    revocations: Revocations = ()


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
    revocations: Revocations = ()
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
    period: ValidityPeriod | None = None
    """Set if an activation token limits when the import is active."""


class ServiceImport(Struct, frozen=True, kw_only=True):
    """Forwards requests on the local subject `to` to `subject` in `account`. `share` adds the requester's details."""

    account: str
    subject: str
    to: str
    share: bool = False
    period: ValidityPeriod | None = None


Export: TypeAlias = StreamExport | ServiceExport


Import: TypeAlias = StreamImport | ServiceImport


class InactiveImport(Struct, frozen=True):
    """An import of an account JWT that has no effect, and why."""

    imported: Import
    reason: str
