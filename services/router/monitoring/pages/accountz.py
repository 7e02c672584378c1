"""Build the ACCOUNTZ response."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.router.monitoring.pages.subsz import sublist_stats
from services.shared.config.options.accounts import AccountClaims, AccountOptions
from services.shared.config.options.imports_exports import Export, Import, ServiceImport, ServiceLatency
from services.shared.config.options.mappings import SubjectMapping
from services.shared.engine.views import AccountView
from services.shared.subjects.transform import local_filter
from services.shared.wire.times import SECOND_NS, rfc3339

OPTION_TYPES: Final = {"account": "string"}
"""Request options and their Go types."""


PENDING_RESPONSES_MAX: Final = 1024
"""Maximum number of entries in `responses`."""
_LAST_SECOND: Final = 253_402_300_799
"""The end of the year 9999, the latest time that RFC 3339 can express."""
SERVICE_TYPE: Final = 2
"""The numeric import type that nats-server reports for a response mapping."""


class PendingResponse(Struct, frozen=True, kw_only=True):
    """A response expected on `subject`, to be forwarded to `reply` in the requesting `account`."""

    subject: str
    account: str
    reply: str
    shared: bool
    latency: ServiceLatency | None = None


def accountz(
    *, server_id: str, now_ns: int, system_account: str, names: Sequence[str] = (), detail: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Render either the list of account names or the details of one account."""
    result: dict[str, Any] = {"server_id": server_id, "now": rfc3339(now_ns)}
    if system_account:
        result["system_account"] = system_account
    if detail is not None:
        result["account_detail"] = detail
    elif names:
        result["accounts"] = list(names)
    return result


def account_detail(
    view: AccountView,
    *,
    system_account: str,
    updated_ns: int,
    now_ns: int,
    options: AccountOptions,
    tracked: Mapping[tuple[str, str], ServiceLatency],
    requests: Sequence[PendingResponse],
    leafnodes: int = 0,
    jetstream_enabled: bool = False,
) -> dict[str, Any]:
    """Render one account's details. `system_account` is empty if there is none.

    `tracked` holds the service imports with latency tracking, keyed by exporting account and local subject. `requests`
    are the responses this account has yet to send.
    """
    name, mappings = options.name, options.mappings
    result: dict[str, Any] = {"account_name": name, "update_time": rfc3339(updated_ns)}
    if name == system_account:
        result["is_system"] = True
    claims = options.claims
    result |= {
        "expired": claims is not None and 0 < claims.expires_s < now_ns // SECOND_NS,
        "complete": claims is None or not claims.inactive_imports,
        "jetstream_enabled": jetstream_enabled,
        "leafnode_connections": leafnodes,
        "client_connections": view.connections,
        "subscriptions": view.lookups.subscriptions,
    }
    if mappings:
        result["mappings"] = {mapping.source: _destinations(mapping) for mapping in _by_source(mappings)}
    exports = _exports(options)
    if name == system_account:
        exports += [
            {"subject": subject, "type": "service", "response_type": response_type}
            for subject, response_type in _SYSTEM_EXPORTS
        ]
    if exports:
        result["exports"] = exports
    imports = _imports(options, tracked, now_s=now_ns // SECOND_NS)
    if system_account:
        imports += _system_imports(name, system_account)
    if imports:
        result["imports"] = imports
    result |= {"name_tag": name} if claims is None else jwt_fields(claims)
    if claims is not None and claims.revocations:
        result["revoked_user"] = _revoked(claims.revocations)
    result["sublist_stats"] = sublist_stats(view.lookups)
    if requests:
        result["responses"] = {request.subject: _response(request) for request in sorted(requests, key=_by_subject)}
    return result


def jwt_fields(claims: AccountClaims) -> dict[str, Any]:
    """Return the fields derived from the account JWT, if it has been loaded."""
    if not claims.jwt:
        return {}
    from services.shared.identity.jwt_validation import decode_unverified  # Lazy import.

    result: dict[str, Any] = {"jwt": claims.jwt, "issuer_key": claims.issuer}
    if claims.name:
        result["name_tag"] = claims.name
    if claims.tags:
        result["tags"] = list(claims.tags)
    return result | {"decoded_jwt": decode_unverified(claims.jwt)}


def _by_subject(request: PendingResponse) -> str:
    return request.subject


def _response(request: PendingResponse) -> dict[str, Any]:
    result: dict[str, Any] = {"subject": request.reply, "account": request.account, "to": request.subject}
    result |= {"local_subject": request.subject, "type": SERVICE_TYPE, "invalid": False, "share": request.shared}
    return result | {"tracking": request.latency is not None} | _latency(request.latency)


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


def _exports(options: AccountOptions) -> list[dict[str, Any]]:
    result: list[dict[str, Any]] = []
    for service in options.service_exports:
        entry: dict[str, Any] = {
            "subject": service.subject,
            "type": "service",
            "response_type": service.response_type,
        }
        if service.latency is not None:
            entry["service_latency"] = render_latency(service.latency)
        result.append(entry | _private(service) | _approved(service.accounts))
    for stream in options.stream_exports:
        result.append({"subject": stream.subject, "type": "stream"} | _private(stream) | _approved(stream.accounts))
    return result


def render_latency(latency: ServiceLatency) -> dict[str, Any]:
    """Render an export's latency tracking settings."""
    return {"sampling": latency.sampling or "headers", "results": latency.results}


def _latency(latency: ServiceLatency | None) -> dict[str, Any]:
    return {} if latency is None else {"latency": render_latency(latency)}


def _private(export: Export) -> dict[str, Any]:
    result: dict[str, Any] = {"token_req": True} if export.token_required else {}
    return result | ({"revoked_activations": _revoked(export.revocations)} if export.revocations else {})


def _revoked(revocations: Sequence[tuple[str, int]]) -> dict[str, str]:
    return {key: rfc3339(min(max(until_s, 0), _LAST_SECOND) * SECOND_NS) for key, until_s in revocations}


def _approved(accounts: Sequence[str]) -> dict[str, Any]:
    return {"approved_accounts": list(accounts)} if accounts else {}


def _imports(
    options: AccountOptions, tracked: Mapping[tuple[str, str], ServiceLatency], *, now_s: int
) -> list[dict[str, Any]]:
    imports: tuple[Import, ...] = (*options.stream_imports, *options.service_imports)
    inactive = () if options.claims is None else options.claims.inactive_imports
    return [
        _configured_import(item, tracked, problem="" if item.period is None else item.period.find_problem(now_s))
        for item in imports
    ] + [_configured_import(item.imported, {}, problem=item.reason) for item in inactive]


def _configured_import(
    item: Import, tracked: Mapping[tuple[str, str], ServiceLatency], *, problem: str
) -> dict[str, Any]:
    """Render an import. `invalid_reason` is an addition to nats-server's fields."""
    local = local_filter(item.to)
    if isinstance(item, ServiceImport):
        result = _import("service", item.subject, account=item.account, local=local, share=item.share)
        result |= _latency(tracked.get((item.account, item.to)))
    else:
        result = _import("stream", item.subject, account=item.account, local=local)
    return result | ({"invalid": True, "invalid_reason": problem} if problem else {})


def _import(kind: str, subject: str, *, account: str, local: str, share: bool = False) -> dict[str, Any]:
    result = {"subject": subject, "account": account}
    if kind == "service":
        result["to"] = local
    return result | {"local_subject": local, "type": kind, "invalid": False, "share": share, "tracking": False}


def _system_imports(name: str, system_account: str) -> list[dict[str, Any]]:
    return [
        _import(
            "service", subject.format(name), account=system_account, local=local, share=local == "$SYS.REQ.USER.INFO"
        )
        for subject, local in (_SYSTEM_IMPORTS[:1] if name == system_account else _SYSTEM_IMPORTS)
    ]


def _by_source(mappings: Sequence[SubjectMapping]) -> list[SubjectMapping]:
    return sorted(mappings, key=lambda mapping: mapping.source)


def _destinations(mapping: SubjectMapping) -> list[dict[str, Any]]:
    """Render destinations with cumulative weights, accumulated separately for each cluster."""
    result: list[dict[str, Any]] = []
    weights: dict[str, int] = {}
    for destination in sorted(mapping.destinations, key=lambda item: item.weight):
        weights[destination.cluster] = weights.get(destination.cluster, 0) + destination.weight
        entry: dict[str, Any] = {"subject": destination.subject, "weight": weights[destination.cluster]}
        result.append(entry | ({"cluster": destination.cluster} if destination.cluster else {}))
    return result
