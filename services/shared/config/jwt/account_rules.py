"""Finds the errors that make an account JWT invalid, in the order and with the messages of the NATS JWT library."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from natsfleet.shared.config.jwt.import_export_rules import export_errors, import_errors
from natsfleet.shared.identity.claim_rules import info_errors, permission_errors, subject_errors
from natsfleet.shared.identity.jwt_validation import Claims, get_claim, get_objects, get_strings
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.identity.permissions import UNLIMITED
from natsfleet.shared.subjects.tokens import has_wildcard
from natsfleet.shared.wire.quote import quote

PERCENT: Final = 100
ANY_ACCOUNT: Final = "*"


def account_errors(claims: Claims) -> Iterator[str]:
    """Yield every validation error. Raise ClaimsError for a claim of the wrong type."""
    nats = claims.nats
    limits = get_claim(nats, "limits", dict)
    yield from import_errors(get_objects(nats, "imports"), importer=claims.subject)
    yield from export_errors(get_objects(nats, "exports"))
    if "" in get_claim(limits, "tiered_limits", dict):
        yield 'Tiered JetStream Limits can not contain a blank "" tier name'
    yield from permission_errors(get_claim(nats, "default_permissions", dict))
    yield from _mapping_errors(get_claim(nats, "mappings", dict))
    yield from _authorization_errors(get_claim(nats, "authorization", dict))
    if nats.get("trace") is not None:
        yield from _trace_errors(get_claim(nats, "trace", dict))
    yield from _count_errors(nats, limits)
    yield from info_errors(nats)
    if (traffic := get_claim(nats, "cluster_traffic", str)) not in ("", "system", "owner"):
        yield f"unknown cluster traffic option: {quote(traffic)}"


def _mapping_errors(mappings: Mapping[str, Any]) -> Iterator[str]:
    for source in mappings:
        yield from subject_errors(source)
        totals: dict[str, int] = {}
        for destination in get_objects(mappings, source):
            yield from subject_errors(get_claim(destination, "subject", str))
            weight, cluster = get_claim(destination, "weight", int) or PERCENT, get_claim(destination, "cluster", str)
            if weight > PERCENT:
                yield f"Mapping {quote(source)} has a weight {weight} that exceeds 100"
            totals[cluster] = totals.get(cluster, 0) + weight
        for cluster in sorted((name for name in totals if totals[name] > PERCENT), reverse=True):
            where = f" in cluster {quote(cluster)}" if cluster else ""
            yield f"Mapping {quote(source)}{where} exceeds 100% among all of it's weighted to mappings"


def _authorization_errors(block: Mapping[str, Any]) -> Iterator[str]:
    users, accounts = get_strings(block, "auth_users"), get_strings(block, "allowed_accounts")
    if accounts and not users:
        yield "External authorization cannot have accounts without users specified"
    for user in users:
        if not is_public(user, KeyKind.USER):
            yield f"AuthUser {quote(user)} is not a valid user public key"
    for account in accounts:
        if account == ANY_ACCOUNT and len(accounts) > 1:
            yield f"AllowedAccounts can only be a list of accounts or {quote(ANY_ACCOUNT)}"
        elif account != ANY_ACCOUNT and not is_public(account, KeyKind.ACCOUNT):
            yield f"Account {quote(account)} is not a valid account public key"
    if (xkey := get_claim(block, "xkey", str)) and not is_public(xkey, KeyKind.CURVE):
        yield f"XKey {quote(xkey)} is not a valid public xkey"


def _trace_errors(block: Mapping[str, Any]) -> Iterator[str]:
    destination, sampling = get_claim(block, "dest", str), get_claim(block, "sampling", int)
    if error := next(subject_errors(destination), ""):
        yield f"the account Trace.Destination {error}"
    if has_wildcard(destination):
        yield f"the account Trace.Destination subject {quote(destination)} is not a valid publish subject"
    if not 0 <= sampling <= PERCENT:
        yield f"the account Trace.Sampling value '{sampling}' is not valid, should be in the range [1..100]"


def _count_errors(nats: Mapping[str, Any], limits: Mapping[str, Any]) -> Iterator[str]:
    """Check the `imports`, `exports` and `wildcards` limits. `wildcards` applies only if exports are limited."""
    imports_max, exports_max = get_claim(limits, "imports", int), get_claim(limits, "exports", int)
    exports = get_objects(nats, "exports")
    if imports_max != UNLIMITED and len(get_objects(nats, "imports")) > imports_max:
        yield "the account contains more imports than allowed by the operator"
    if exports_max == UNLIMITED:
        return
    if len(exports) > exports_max:
        yield "the account contains more exports than allowed by the operator"
    subjects = (get_claim(export, "subject", str) for export in exports)
    if not get_claim(limits, "wildcards", bool) and any(map(has_wildcard, subjects)):
        yield "the account contains wildcard exports that are not allowed by the operator"
