"""Finds the errors in an account JWT's imports, exports and activation tokens, in the words of the NATS JWT library."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence, Set
from itertools import chain
from typing import Any, Final, NamedTuple

from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.imports_exports import Activation, Export, ValidityPeriod
from natsfleet.shared.identity.claim_rules import info_errors, is_revoked, subject_errors
from natsfleet.shared.identity.errors import ClaimsError, ClaimsRuleError
from natsfleet.shared.identity.jwt_validation import get_claim, verify_jwt
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.subjects.cover_index import TOO_MANY_LAYOUTS, CoverIndex
from natsfleet.shared.subjects.tokens import covers, has_full_wildcard, has_wildcard, wildcard_count
from natsfleet.shared.wire.quote import quote

STREAM: Final = "stream"
SERVICE: Final = "service"
_RESPONSE_TYPES: Final = ("", "Singleton", "Stream", "Chunked")
_REFERENCE: Final = re.compile(r"\$([0-9]{1,9})")


def parse_activation(token: str) -> Activation:
    """Verify and parse an activation token. Raise ClaimsError if it is malformed."""
    claims = verify_jwt(token, "activation")
    limited = claims.not_before_s or claims.expires_s
    return Activation(
        issuer=claims.issuer,
        issuer_account=get_claim(claims.nats, "issuer_account", str),
        issued_s=claims.issued_s,
        period=ValidityPeriod(not_before_s=claims.not_before_s, expires_s=claims.expires_s) if limited else None,
    )


def find_activation_problem(
    activation: Activation | None, *, importer: str, exporter: str, signing_keys: Set[str], export: Export
) -> str:
    """Return why the token does not open the private export, or an empty string if it does.

    The router applies the token's validity period, because it has a clock.
    """
    if activation is None:
        return "the export is private and the import has no activation token"
    if not _is_signed_by(activation, exporter, signing_keys):
        return "the activation token is not signed by a current key of the exporting account"
    if is_revoked(export.revocations, importer, issued_s=activation.issued_s):
        return "the activation token is revoked"
    return ""


def list_signing_keys(account: AccountOptions) -> frozenset[str]:
    """Return the keys, other than its own, that may sign the account's activation tokens."""
    return frozenset(() if account.claims is None else (key.key for key in account.claims.signing_keys))


def _is_signed_by(activation: Activation, exporter: str, signing_keys: Set[str]) -> bool:
    if activation.issuer == exporter:
        return activation.issuer_account in ("", exporter)
    return activation.issuer_account == exporter and activation.issuer in signing_keys


class _Nesting(NamedTuple):
    wider: str
    narrower: str


def _find_nestings(subjects: Sequence[str], *, what: str) -> list[list[_Nesting]]:
    """Return for each subject the pairs that it forms with earlier ones, first those in which it is the narrower.

    Raise ClaimsRuleError if the subjects are too complex to compare.
    """
    index = CoverIndex(subjects)
    if index.is_too_complex:
        raise ClaimsRuleError(f"the {what} have {TOO_MANY_LAYOUTS}")
    nestings: list[list[_Nesting]] = [[] for _ in subjects]
    for position, subject in enumerate(subjects):
        if index.find_equal(subject) != position:
            nestings[position].append(_Nesting(subject, subject))
            continue
        covering = index.find_covering(subject)
        nestings[position][:0] = (_Nesting(subjects[other], subject) for other in covering if other < position)
        for other in covering:
            if other > position:
                nestings[other].append(_Nesting(subjects[other], subject))
    return nestings


def export_errors(exports: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield the errors of each export, then those of overlapping exports."""
    for export in exports:
        yield from _export_errors(export)
    for kind in (SERVICE, STREAM):
        subjects = [get_claim(export, "subject", str) for export in exports if get_claim(export, "type", str) == kind]
        overlaps: dict[str, str] = {}
        for wider, narrower in chain.from_iterable(_find_nestings(subjects, what=f"{kind} exports")):
            overlaps.setdefault(wider, narrower)
        for wider, narrower in overlaps.items():
            yield f"{kind} export subject {quote(wider)} already exports {quote(narrower)}"


def _export_errors(export: Mapping[str, Any]) -> Iterator[str]:
    kind, subject = get_claim(export, "type", str), get_claim(export, "subject", str)
    response_type, threshold_ns = get_claim(export, "response_type", str), get_claim(export, "response_threshold", int)
    if kind not in (STREAM, SERVICE):
        yield f"invalid export type: {quote(kind or 'unknown')}"
    elif response_type not in (_RESPONSE_TYPES if kind == SERVICE else ("",)):
        yield f"invalid response type for {kind}: {quote(response_type)}"
    if kind == STREAM and get_claim(export, "allow_trace", bool):
        yield "AllowTrace only valid for service export"
    if export.get("service_latency") is not None:
        if kind != SERVICE:
            yield "latency tracking only permitted for services"
        yield from _latency_errors(get_claim(export, "service_latency", dict))
    if threshold_ns < 0:
        yield "negative response threshold is invalid"
    if threshold_ns > 0 and kind != SERVICE:
        yield "response threshold only valid for services"
    yield from subject_errors(subject)
    if position := get_claim(export, "account_token_position", int):
        yield from _position_errors(position, subject)
    yield from info_errors(export)


def parse_sampling(latency: Mapping[str, Any]) -> int:
    """Return the sampling percentage, or 0 if only requests with tracing headers are sampled."""
    return 0 if str(latency.get("sampling")).lower() == "headers" else get_claim(latency, "sampling", int)


def _latency_errors(latency: Mapping[str, Any]) -> Iterator[str]:
    if not 0 <= parse_sampling(latency) <= 100:
        yield "sampling percentage needs to be between 1-100"
    results = get_claim(latency, "results", str)
    yield from subject_errors(results)
    if has_wildcard(results):
        yield "results subject can not contain wildcards"


def _position_errors(position: int, subject: str) -> Iterator[str]:
    tokens = subject.split(".")
    if not has_wildcard(subject):
        yield f"Account Token Position can only be used with wildcard subjects: {subject}"
    elif not 0 < position <= len(tokens):
        yield f"Account Token Position {position} exceeds length of subject '{subject}'"
    elif tokens[position - 1] != "*":
        yield f"Account Token Position {position} matches '{tokens[position - 1]}' but must match a * in: {subject}"


def import_errors(imports: Sequence[Mapping[str, Any]], *, importer: str) -> Iterator[str]:
    """Yield the errors of each import. Service imports from one account must not overlap."""
    services: dict[str, list[str]] = {}
    for block in imports:
        if get_claim(block, "type", str) == SERVICE:
            services.setdefault(get_claim(block, "account", str), []).append(_service_subject(block))
    nestings = {
        account: zip(subjects, _find_nestings(subjects, what=f"service imports from {quote(account)}"), strict=True)
        for account, subjects in services.items()
    }
    for block in imports:
        if get_claim(block, "type", str) == SERVICE:
            account = get_claim(block, "account", str)
            subject, pairs = next(nestings[account])
            for wider, narrower in pairs:
                pair = f"{quote(subject)} and {quote(narrower if wider == subject else wider)}"
                yield f"overlapping subject namespace for {pair} in same account {quote(account)}"
        yield from _import_errors(block, importer=importer)


def _service_subject(block: Mapping[str, Any]) -> str:
    """Return the subject by which the JWT library compares service imports."""
    tokens = get_claim(block, "local_subject", str).split(".")
    local = ".".join("*" if _REFERENCE.fullmatch(token) else token for token in tokens)
    return get_claim(block, "to", str) or local or get_claim(block, "subject", str)


def _import_errors(block: Mapping[str, Any], *, importer: str) -> Iterator[str]:
    kind, subject = get_claim(block, "type", str), get_claim(block, "subject", str)
    if kind not in (STREAM, SERVICE):
        yield f"invalid import type: {quote(kind or 'unknown')}"
    if kind == SERVICE and get_claim(block, "allow_trace", bool):
        yield "AllowTrace only valid for stream import"
    if not get_claim(block, "account", str):
        yield "account to import from is not specified"
    yield from subject_errors(subject)
    if local := get_claim(block, "local_subject", str):
        yield from _local_subject_errors(local, subject)
        if get_claim(block, "to", str):
            yield "Local Subject replaces To"
    if kind != SERVICE and get_claim(block, "share", bool):
        yield f"sharing information (for latency tracking) is only valid for services: {quote(subject)}"
    if get_claim(block, "token", str):
        yield from _token_errors(block, importer=importer)


def _local_subject_errors(local: str, subject: str) -> Iterator[str]:
    yield from subject_errors(local)
    if has_full_wildcard(local) != has_full_wildcard(subject):
        yield "both, renaming subject and subject, need to end or not end in >"
    available, used = wildcard_count(subject), wildcard_count(local)
    for reference in filter(None, map(_REFERENCE.fullmatch, local.split("."))):
        if int(reference[1]) > available:
            yield f"Reference ${reference[1]} in {quote(local)} reference * in {quote(subject)} that do not exist"
        else:
            used += 1
    if used != available:
        yield "subject does not contain enough * or reference wildcards $[0-9]"


def _token_errors(block: Mapping[str, Any], *, importer: str) -> Iterator[str]:
    """Check that the activation token fits the import. Its signer and validity period are checked on use."""
    kind, subject = get_claim(block, "type", str), get_claim(block, "subject", str)
    try:
        claims = verify_jwt(block["token"], "activation")
        granted, granted_kind, issuer_account = (
            get_claim(claims.nats, name, str) for name in ("subject", "kind", "issuer_account")
        )
    except ClaimsError:
        yield f"import {quote(subject)} contains an invalid activation token"
        return
    if get_claim(block, "account", str) not in (claims.issuer, issuer_account):
        yield f"activation token doesn't match account for import {quote(subject)}"
    if claims.subject != importer:
        yield f"activation token doesn't match account it is being included in, {quote(subject)}"
    if granted_kind != kind:
        yield f"mismatch between token import type {granted_kind or 'unknown'} and type of import {kind}"
    yield from subject_errors(granted)
    if issuer_account and not is_public(issuer_account, KeyKind.ACCOUNT):
        yield "account_id is not an account public key"
    if not covers(granted, (kind == SERVICE and get_claim(block, "to", str)) or subject):
        yield f"activation token import subject {quote(granted)} doesn't match import {quote(subject)}"
