"""Build the ACCOUNTZ response."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.monitoring.pages.subsz import SublistInfo, sublist_stats
from natsfleet.shared.config.options.accounts import AccountOptions, SubjectMapping
from natsfleet.shared.config.options.imports_exports import Export, Import, ServiceImport, ServiceLatency
from natsfleet.shared.engine.views import AccountView, PendingRequestView
from natsfleet.shared.identity.jwt_validation import decode_unverified
from natsfleet.shared.subjects.transform import local_filter
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.times import SECOND_NS, rfc3339


class AccountzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "AccountzEventOptions"

    account: str = ""


PENDING_RESPONSES_MAX: Final = 1024
"""Maximum number of entries in `responses`."""
_LAST_SECOND: Final = 253_402_300_799
"""The end of the year 9999, the latest time that RFC 3339 can express."""
SERVICE_TYPE: Final = 2
"""The numeric import type that nats-server reports for a response mapping."""


class LatencyInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    sampling: int | str
    results: str


class ExportInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    subject: str
    type: str
    response_type: str = ""
    service_latency: LatencyInfo | None = None
    token_req: bool = False
    revoked_activations: dict[str, str] = {}
    approved_accounts: list[str] = []


class ImportInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An import, or a pending response. `invalid_reason` is an addition to nats-server's fields."""

    subject: str
    account: str
    to: str = ""
    local_subject: str
    type: str | int
    invalid: bool
    share: bool
    tracking: bool
    latency: LatencyInfo | None = None
    invalid_reason: str = ""


class DestinationInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    subject: str
    weight: int
    cluster: str = ""


class AccountInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    account_name: str
    update_time: str
    is_system: bool = False
    expired: bool
    complete: bool
    jetstream_enabled: bool
    leafnode_connections: int
    client_connections: int
    subscriptions: int
    mappings: dict[str, list[DestinationInfo]] = {}
    exports: list[ExportInfo] = []
    imports: list[ImportInfo] = []
    jwt: str = ""
    issuer_key: str = ""
    name_tag: str = ""
    tags: list[str] = []
    decoded_jwt: object = None
    revoked_user: dict[str, str] = {}
    sublist_stats: SublistInfo
    responses: dict[str, ImportInfo] = {}


class Accountz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    now: str
    system_account: str = ""
    account_detail: AccountInfo | None = None
    accounts: list[str] = []


def account_detail(
    view: AccountView,
    *,
    system_account: str,
    updated_ns: int,
    now_ns: int,
    options: AccountOptions,
    tracked: Mapping[tuple[str, str], ServiceLatency],
    requests: Sequence[ImportInfo],
    leafnodes: int = 0,
    jetstream_enabled: bool = False,
) -> AccountInfo:
    """Render one account's details. `system_account` is empty if there is none.

    `tracked` holds the service imports with latency tracking, keyed by exporting account and local subject. `requests`
    are the responses this account has yet to send.
    """
    name, claims, exports = options.name, options.claims, _exports(options)
    if name == system_account:
        exports += [
            ExportInfo(subject=subject, type="service", response_type=kind) for subject, kind in _SYSTEM_EXPORTS
        ]
    imports = _imports(options, tracked, now_s=now_ns // SECOND_NS)
    if system_account:
        imports += _system_imports(name, system_account)
    info = AccountInfo(
        account_name=name,
        update_time=rfc3339(updated_ns),
        is_system=name == system_account,
        expired=claims is not None and 0 < claims.expires_s < now_ns // SECOND_NS,
        complete=claims is None or not claims.inactive_imports,
        jetstream_enabled=jetstream_enabled,
        leafnode_connections=leafnodes,
        client_connections=view.connections,
        subscriptions=view.sublist.subscriptions,
        mappings={mapping.source: _destinations(mapping) for mapping in _by_source(options.mappings)},
        exports=exports,
        imports=imports,
        name_tag=name if claims is None else "",
        revoked_user={} if claims is None else _revoked(claims.revocations),
        sublist_stats=sublist_stats(view.sublist),
        responses={each.to: each for each in sorted(requests, key=lambda each: each.to)},
    )
    if claims is None or not claims.jwt:
        return info
    return replace(
        info,
        jwt=claims.jwt,
        issuer_key=claims.issuer,
        name_tag=claims.name,
        tags=list(claims.tags),
        decoded_jwt=decode_unverified(claims.jwt),
    )


def pending_response(request: PendingRequestView, *, account: str) -> ImportInfo:
    """Render a response that is to be forwarded to the requesting `account`."""
    subject, latency = request.subject.decode(errors="replace"), request.latency
    return ImportInfo(
        subject=request.reply.decode(errors="replace"),
        account=account,
        to=subject,
        local_subject=subject,
        type=SERVICE_TYPE,
        invalid=False,
        share=request.shared,
        tracking=latency is not None,
        latency=None if latency is None else LatencyInfo(sampling=latency.sampling, results=latency.results.decode()),
    )


_SYSTEM_EXPORTS: Final = (
    ("$SYS.REQ.ACCOUNT.*.CONNZ", "Streamed"),
    ("$SYS.REQ.ACCOUNT.*.STATZ", "Streamed"),
    ("$SYS.REQ.USER.*.INFO", "Singleton"),
)
_SYSTEM_IMPORTS: Final = (
    ("$SYS.REQ.USER.{}.INFO", "$SYS.REQ.USER.INFO"),
    ("$SYS.REQ.ACCOUNT.{}.CONNZ", "$SYS.REQ.ACCOUNT.PING.CONNZ"),
    ("$SYS.REQ.ACCOUNT.{}.CONNZ", "$SYS.REQ.SERVER.PING.CONNZ"),
    ("$SYS.REQ.ACCOUNT.{}.STATZ", "$SYS.REQ.ACCOUNT.PING.STATZ"),
)
"""Services that every account imports from the system account. The system account imports only the first."""


def _exports(options: AccountOptions) -> list[ExportInfo]:
    services = [
        replace(_export(each, "service"), response_type=each.response_type, service_latency=_latency(each.latency))
        for each in options.service_exports
    ]
    return services + [_export(each, "stream") for each in options.stream_exports]


def _export(export: Export, kind: str) -> ExportInfo:
    return ExportInfo(
        subject=export.subject,
        type=kind,
        token_req=export.token_required,
        revoked_activations=_revoked(export.revocations),
        approved_accounts=list(export.accounts),
    )


def _latency(latency: ServiceLatency | None) -> LatencyInfo | None:
    return None if latency is None else LatencyInfo(sampling=latency.sampling or "headers", results=latency.results)


def _revoked(revocations: Sequence[tuple[str, int]]) -> dict[str, str]:
    return {key: rfc3339(min(max(until_s, 0), _LAST_SECOND) * SECOND_NS) for key, until_s in revocations}


def _imports(
    options: AccountOptions, tracked: Mapping[tuple[str, str], ServiceLatency], *, now_s: int
) -> list[ImportInfo]:
    imports: tuple[Import, ...] = (*options.stream_imports, *options.service_imports)
    inactive = () if options.claims is None else options.claims.inactive_imports
    return [
        _configured_import(item, tracked, problem="" if item.period is None else item.period.find_problem(now_s))
        for item in imports
    ] + [_configured_import(item.imported, {}, problem=item.reason) for item in inactive]


def _configured_import(item: Import, tracked: Mapping[tuple[str, str], ServiceLatency], *, problem: str) -> ImportInfo:
    local = local_filter(item.to)
    if isinstance(item, ServiceImport):
        info = _import("service", item.subject, account=item.account, local=local, share=item.share)
        info = replace(info, latency=_latency(tracked.get((item.account, item.to))))
    else:
        info = _import("stream", item.subject, account=item.account, local=local)
    return replace(info, invalid=bool(problem), invalid_reason=problem)


def _import(kind: str, subject: str, *, account: str, local: str, share: bool = False) -> ImportInfo:
    return ImportInfo(
        subject=subject,
        account=account,
        to=local if kind == "service" else "",
        local_subject=local,
        type=kind,
        invalid=False,
        share=share,
        tracking=False,
    )


def _system_imports(name: str, system_account: str) -> list[ImportInfo]:
    return [
        _import(
            "service", subject.format(name), account=system_account, local=local, share=local == "$SYS.REQ.USER.INFO"
        )
        for subject, local in (_SYSTEM_IMPORTS[:1] if name == system_account else _SYSTEM_IMPORTS)
    ]


def _by_source(mappings: Sequence[SubjectMapping]) -> list[SubjectMapping]:
    return sorted(mappings, key=lambda mapping: mapping.source)


def _destinations(mapping: SubjectMapping) -> list[DestinationInfo]:
    """Render destinations with cumulative weights, accumulated separately for each cluster."""
    result: list[DestinationInfo] = []
    weights: dict[str, int] = {}
    for destination in sorted(mapping.destinations, key=lambda item: item.weight):
        weights[destination.cluster] = weights.get(destination.cluster, 0) + destination.weight
        result.append(
            DestinationInfo(
                subject=destination.subject, weight=weights[destination.cluster], cluster=destination.cluster
            )
        )
    return result
