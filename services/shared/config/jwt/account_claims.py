"""Converts an account JWT to the `AccountOptions` also used for accounts in the config file."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from natsfleet.shared.config.account_hashes import (
    AccountHashError,
    AccountNames,
    expand_export,
    expand_hashes,
    expand_import,
)
from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.config.jwt.account_rules import PERCENT, account_errors
from natsfleet.shared.config.jwt.import_export_rules import SERVICE, STREAM, parse_activation, parse_sampling
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.accounts import (
    AccountClaims,
    AccountJetStream,
    AccountLimits,
    AccountOptions,
    AccountTrace,
    ExternalAuthorization,
    JetStreamTier,
    MappingDestination,
    SigningKey,
    SubjectMapping,
)
from natsfleet.shared.config.options.authorization import NO_USER_USAGE, UserUsage
from natsfleet.shared.config.options.imports_exports import (
    Export,
    Import,
    ServiceExport,
    ServiceImport,
    ServiceLatency,
    StreamExport,
    StreamImport,
)
from natsfleet.shared.config.units import parse_integer
from natsfleet.shared.identity.claim_rules import parse_revocations
from natsfleet.shared.identity.errors import ClaimsError, ClaimsRuleError
from natsfleet.shared.identity.jwt_validation import Claims, get_claim, get_objects, get_strings
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.identity.permissions import UNLIMITED
from natsfleet.shared.identity.user_limits import get_limit, parse_permission_claims
from natsfleet.shared.subjects.transform import find_mapping_error, number_wildcards
from natsfleet.shared.wire.jetstream_values import TIER_NAME, TIER_NAME_RULE
from natsfleet.shared.wire.quote import quote

_NAMESPACE: Final = "natsfleet:"
_PREFIXES: Final = (f"{_NAMESPACE}max-", f"{_NAMESPACE}user-max-")
_MODE_PREFIX: Final = f"{_NAMESPACE}over-rate:"
_TIER_PREFIX: Final = f"{_NAMESPACE}tier:"
_TIER_LIMIT_PREFIX: Final = f"{_NAMESPACE}tier-limit:"
_NUMBER: Final = re.compile(r"[0-9]{1,18}(?:[kmgtp](?:b|i|ib)?)?")
_RATE_FIELDS: Final = {"max-msgs-per-sec": "rates.msgs_per_s", "max-bytes-per-sec": "rates.bytes_per_s"}
_USER_FIELDS: Final = {**_RATE_FIELDS, "max-connections": "max_connections"}
_ACCOUNT_FIELDS: Final = _RATE_FIELDS | {f"user-{name}": f"per_user.{field}" for name, field in _USER_FIELDS.items()}
_RESPONSE_TYPES: Final = {"": "Singleton", "Singleton": "Singleton", "Stream": "Streamed", "Chunked": "Chunked"}
ERRORS_MAX: Final = 32
"""Maximum number of validation errors in one message."""
_SCOPE: Final = "user_scope"

_NO_STORAGE: Final = AccountJetStream(max_memory_bytes=0, max_file_bytes=0)


def with_tagged_limits(limits: AccountLimits, tags: Iterable[str]) -> AccountLimits:
    """Add the limits in an account's tags. Raise ClaimsRuleError for a malformed one."""
    return apply_fields(limits, _read_tags(tags, _ACCOUNT_FIELDS))


def tagged_user_usage(tags: Iterable[str]) -> UserUsage:
    """Return the limits in a user's tags. Raise ClaimsRuleError for a malformed one."""
    fields = _read_tags(tags, _USER_FIELDS)
    return apply_fields(NO_USER_USAGE, fields) if fields else NO_USER_USAGE


def _read_tags(tags: Iterable[str], known: Mapping[str, str]) -> Fields:
    fields: Fields = {}
    for tag in (tag for tag in map(str.lower, tags) if tag.startswith((*_PREFIXES, _MODE_PREFIX))):
        if tag.startswith(_MODE_PREFIX):
            if tag != f"{_MODE_PREFIX}refuse":
                raise ClaimsRuleError(f"tag {quote(tag)} must end in refuse; without the tag, a publisher waits")
            fields["rates.refuses"] = True
            continue
        name, _, text = tag.removeprefix(_NAMESPACE).partition(":")
        if name not in known:
            raise ClaimsRuleError(f"tag {quote(tag)} names an unknown limit, expected one of {', '.join(known)}")
        value, lowest = _parse_number(text), 0 if name.endswith("connections") else 1
        if value is None or value < lowest:
            raise ClaimsRuleError(
                f"tag {quote(tag)} must end in a whole number of at least {lowest}, such as 500 or 2k"
            )
        if fields.setdefault(known[name], value) != value:
            raise ClaimsRuleError(f"tag {quote(tag)} contradicts another {name} tag; remove one of them")
    return fields


def _with_storage_tiers(limits: AccountJetStream, tags: Iterable[str]) -> AccountJetStream:
    """Add the storage tiers and their limit from an account's tags. Raise ClaimsRuleError for a malformed one."""
    names = set[str]()
    limit = None
    for tag in map(str.lower, tags):
        if tag.startswith(_TIER_PREFIX):
            name = tag.removeprefix(_TIER_PREFIX)
            if not TIER_NAME.fullmatch(name):
                raise ClaimsRuleError(f"tag {quote(tag)} must end in the name of a tier, which {TIER_NAME_RULE}")
            names.add(name)
        elif tag.startswith(_TIER_LIMIT_PREFIX):
            size = _parse_number(tag.removeprefix(_TIER_LIMIT_PREFIX))
            if size is None:
                raise ClaimsRuleError(f"tag {quote(tag)} must end in a size such as 500gb")
            if limit not in (None, size):
                raise ClaimsRuleError(f"tag {quote(tag)} contradicts another tier-limit tag; remove one of them")
            limit = size
    return replace(limits, storage_tiers=tuple(sorted(names)), max_tiered_bytes=limit)


def _parse_number(text: str) -> int | None:
    try:
        return parse_integer(text) if _NUMBER.fullmatch(text) else None
    except ParseError:
        return None


def build_account_options(claims: Claims, *, jwt: str) -> AccountOptions:
    """Build the options of an account, named by its public key. Raise ClaimsError for invalid claims."""
    nats = claims.nats
    if not is_public(claims.subject, KeyKind.ACCOUNT):
        raise ClaimsError(f"{quote(claims.subject)} is not an account public key")
    if errors := list(islice(account_errors(claims), ERRORS_MAX)):
        raise ClaimsRuleError(" ".join(errors))
    import_blocks = get_objects(nats, "imports")
    try:
        exports = [expand_export(_export(block), claims.subject) for block in get_objects(nats, "exports")]
        imports = [expand_import(_import(block), claims.subject) for block in import_blocks]
        mappings = tuple(_mappings(get_claim(nats, "mappings", dict), AccountNames(own=claims.subject)))
    except AccountHashError as error:
        raise ClaimsRuleError(str(error)) from None
    tokens = [get_claim(block, "token", str) for block in import_blocks]
    limits = get_claim(nats, "limits", dict)
    claimed = AccountLimits(
        max_connections=get_limit(limits, "conn"),
        max_subscriptions=get_limit(limits, "subs"),
        max_payload_bytes=get_limit(limits, "payload"),
        max_leafnodes=get_limit(limits, "leaf"),
    )
    tiers = get_claim(limits, "tiered_limits", dict)
    jetstream = _tiered_jetstream(tiers) if tiers else _jetstream(limits)
    return AccountOptions(
        name=claims.subject,
        limits=with_tagged_limits(claimed, claims.tags),
        trace=_trace(get_claim(nats, "trace", dict)),
        jetstream=jetstream and _with_storage_tiers(jetstream, claims.tags),
        mappings=mappings,
        stream_exports=tuple(export for export in exports if isinstance(export, StreamExport)),
        service_exports=tuple(export for export in exports if isinstance(export, ServiceExport)),
        stream_imports=tuple(imported for imported in imports if isinstance(imported, StreamImport)),
        service_imports=tuple(imported for imported in imports if isinstance(imported, ServiceImport)),
        claims=AccountClaims(
            jwt=jwt,
            issuer=claims.issuer,
            name=claims.name,
            tags=claims.tags,
            issued_s=claims.issued_s,
            expires_s=claims.expires_s,
            not_before_s=claims.not_before_s,
            owns_cluster_traffic=nats.get("cluster_traffic") == "owner",
            signing_keys=tuple(_signing_keys(get_claim(nats, "signing_keys", list))),
            revocations=parse_revocations(nats),
            disallow_bearer=get_claim(limits, "disallow_bearer", bool),
            permissions=parse_permission_claims(get_claim(nats, "default_permissions", dict)),
            activations=tuple(
                (imported, parse_activation(token)) for imported, token in zip(imports, tokens, strict=True) if token
            ),
            authorization=_authorization(get_claim(nats, "authorization", dict)),
        ),
    )


def _authorization(block: Mapping[str, Any]) -> ExternalAuthorization | None:
    users = get_strings(block, "auth_users")
    if not users:
        return None
    return ExternalAuthorization(
        auth_users=users, allowed_accounts=get_strings(block, "allowed_accounts"), xkey=get_claim(block, "xkey", str)
    )


def _trace(block: Mapping[str, Any]) -> AccountTrace | None:
    if not block:
        return None
    sampling = get_claim(block, "sampling", int) or PERCENT
    return AccountTrace(destination=get_claim(block, "dest", str), sampling=sampling)


def _export(block: dict[str, Any]) -> Export:
    """Parse an export. A private export has no authorized importers until activation tokens are checked."""
    subject, position = get_claim(block, "subject", str), get_claim(block, "account_token_position", int)
    # As in nats-server, the account token position replaces the activation token.
    private = get_claim(block, "token_req", bool) and not position
    revocations = parse_revocations(block)
    if block["type"] == STREAM:
        return StreamExport(
            subject=subject, account_token_position=position, token_required=private, revocations=revocations
        )
    response_type = get_claim(block, "response_type", str)
    return ServiceExport(
        subject=subject,
        account_token_position=position,
        token_required=private,
        revocations=revocations,
        response_type=_RESPONSE_TYPES[response_type],
        response_threshold_ns=get_claim(block, "response_threshold", int)
        or ServiceExport(subject="").response_threshold_ns,
        # As in nats-server, latency is tracked only for singleton services.
        latency=_latency(get_claim(block, "service_latency", dict))
        if _RESPONSE_TYPES[response_type] == "Singleton"
        else None,
        allow_trace=get_claim(block, "allow_trace", bool),
    )


def _latency(block: Mapping[str, Any]) -> ServiceLatency | None:
    if not block:
        return None
    return ServiceLatency(results=get_claim(block, "results", str), sampling=parse_sampling(block))


def _import(block: dict[str, Any]) -> Import:
    """Parse an import.

    `to` is the legacy form of `local_subject`: the local prefix for a stream, or the exporter's subject for a service.
    """
    subject, account, to = (get_claim(block, name, str) for name in ("subject", "account", "to"))
    local = get_claim(block, "local_subject", str)
    if block["type"] == SERVICE:
        remote_subject, local_subject = (subject, local) if local else (to or subject, subject)
        return ServiceImport(
            account=account, subject=remote_subject, to=local_subject, share=get_claim(block, "share", bool)
        )
    if to and not local:
        local = f"{to.removesuffix('.')}.{number_wildcards(subject)}"
    trace = get_claim(block, "allow_trace", bool)
    return StreamImport(account=account, subject=subject, to=local or subject, allow_trace=trace)


def _tiered_jetstream(blocks: Mapping[str, Any]) -> AccountJetStream | None:
    """Return the limits by replica count, or None if no tier has storage. Tiers replace the flat limits."""
    tiers = tuple(
        JetStreamTier(replicas=replicas, limits=_jetstream(get_claim(blocks, name, dict)) or _NO_STORAGE)
        for replicas, name in enumerate(("R1", "R2", "R3", "R4", "R5"), start=1)
        if name in blocks
    )
    return AccountJetStream(tiers=tiers) if any(tier.limits != _NO_STORAGE for tier in tiers) else None


def _jetstream(limits: Mapping[str, Any]) -> AccountJetStream | None:
    """Return the JetStream limits, or None if the account has no storage. For other limits, 0 means unlimited."""
    memory, disk = get_claim(limits, "mem_storage", int), get_claim(limits, "disk_storage", int)
    if not memory and not disk:
        return None

    def limit(name: str) -> int:
        return max(get_claim(limits, name, int), 0) or UNLIMITED

    return AccountJetStream(
        max_memory_bytes=max(memory, UNLIMITED),
        max_file_bytes=max(disk, UNLIMITED),
        max_streams=limit("streams"),
        max_consumers=limit("consumer"),
        max_ack_pending=limit("max_ack_pending"),
        memory_max_stream_bytes=limit("mem_max_stream_bytes"),
        file_max_stream_bytes=limit("disk_max_stream_bytes"),
        max_bytes_required=get_claim(limits, "max_bytes_required", bool),
    )


def _mappings(block: Mapping[str, Any], names: AccountNames) -> Iterator[SubjectMapping]:
    for key in block:
        source = expand_hashes(key, names)
        destinations = tuple(
            MappingDestination(
                subject=expand_hashes(get_claim(to, "subject", str), names),
                weight=get_claim(to, "weight", int) or PERCENT,
                cluster=get_claim(to, "cluster", str),
            )
            for to in get_objects(block, key)
        )
        error = find_mapping_error(source=source, destinations=destinations)
        if error is not None:
            raise ClaimsRuleError(f"mapping {quote(source)}: {error}")
        yield SubjectMapping(source=source, destinations=destinations)


def _signing_keys(keys: list[Any]) -> Iterator[SigningKey]:
    """Parse signing keys, given as strings or as scoped keys with a user template."""
    for entry in keys:
        scope = entry if isinstance(entry, dict) else {"kind": _SCOPE, "key": entry}
        key, kind = scope.get("key"), scope.get("kind")
        if kind != _SCOPE:
            raise ClaimsError(f"unknown signing key scope {json.dumps(kind)}")
        if not isinstance(key, str) or not is_public(key, KeyKind.ACCOUNT):
            raise ClaimsRuleError(f"{json.dumps(key)} is not a valid account signing key")
        # A changed template closes its users, so omitting a default limit must not count as a change.
        template = dict.fromkeys(("subs", "data", "payload"), -1) | get_claim(scope, "template", dict)
        yield SigningKey(key=key, template=json.dumps(template, sort_keys=True) if scope is entry else "")
