"""Converts an account JWT to the `AccountOptions` also used for accounts in the config file.

Auth callout is rejected with ClaimsError. The
account's `nbf` claim and its `imports`, `exports` and `wildcards` limits are accepted but not enforced.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from services.shared.config.options.accounts import (
    AccountClaims,
    AccountJetStream,
    AccountLimits,
    AccountOptions,
    AccountTrace,
    ExternalAuthorization,
    JetStreamTier,
    SigningKey,
)
from services.shared.config.options.imports_exports import (
    Export,
    Import,
    ServiceExport,
    ServiceImport,
    ServiceLatency,
    StreamExport,
    StreamImport,
)
from services.shared.config.options.mappings import MappingDestination, SubjectMapping
from services.shared.config.units import INT32_MAX
from services.shared.identity.errors import ClaimsError
from services.shared.identity.jwt_validation import Claims, get_claim, get_objects, get_strings
from services.shared.identity.nkeys import KeyKind, is_public
from services.shared.identity.permissions import UNLIMITED
from services.shared.identity.user_limits import parse_permission_claims
from services.shared.subjects.tokens import has_wildcard, is_valid_subject
from services.shared.subjects.transform import find_mapping_error, number_wildcards
from services.shared.wire.quote import quote

_RESPONSE_TYPES: Final = {"": "Singleton", "Singleton": "Singleton", "Stream": "Streamed", "Chunked": "Chunked"}
_SCOPE: Final = "user_scope"
_PERCENT: Final = 100


def build_account_options(claims: Claims, *, jwt: str) -> AccountOptions:
    """Build the options of an account, named by its public key. Raise ClaimsError for invalid or unsupported claims."""
    nats = claims.nats
    if not is_public(claims.subject, KeyKind.ACCOUNT):
        raise ClaimsError(f"{quote(claims.subject)} is not an account public key")
    _reject_unsupported(nats)
    exports, import_blocks = tuple(map(_export, get_objects(nats, "exports"))), get_objects(nats, "imports")
    imports = tuple(map(_import, import_blocks))
    tokens = [get_claim(block, "token", str) for block in import_blocks]
    limits = get_claim(nats, "limits", dict)

    def limit(name: str) -> int:
        return max(min(get_claim(limits, name, int), INT32_MAX), UNLIMITED)

    return AccountOptions(
        name=claims.subject,
        limits=AccountLimits(
            max_connections=limit("conn"),
            max_subscriptions=limit("subs"),
            max_payload_bytes=limit("payload"),
            max_leafnodes=limit("leaf"),
        ),
        trace=_trace(get_claim(nats, "trace", dict)),
        jetstream=_tiered_jetstream(limits) or _jetstream(limits),
        mappings=tuple(_mappings(get_claim(nats, "mappings", dict))),
        stream_exports=tuple(export for export in exports if isinstance(export, StreamExport)),
        service_exports=tuple(export for export in exports if isinstance(export, ServiceExport)),
        stream_imports=tuple(imported for imported in imports if isinstance(imported, StreamImport)),
        service_imports=tuple(imported for imported in imports if isinstance(imported, ServiceImport)),
        claims=AccountClaims(
            jwt=jwt,
            issuer=claims.issuer,
            name=claims.name,
            tags=claims.tags,
            expires_s=claims.expires_s,
            signing_keys=tuple(_signing_keys(get_claim(nats, "signing_keys", list))),
            revocations=tuple(_revocations(nats)),
            disallow_bearer=get_claim(limits, "disallow_bearer", bool),
            permissions=parse_permission_claims(get_claim(nats, "default_permissions", dict)),
            tokens=tuple((imported, token) for imported, token in zip(imports, tokens, strict=True) if token),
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
    destination, sampling = get_claim(block, "dest", str), get_claim(block, "sampling", int)
    if not is_valid_subject(destination) or has_wildcard(destination):
        raise ClaimsError(f"trace destination {destination!r} is not a valid publish subject")
    if not 0 <= sampling <= 100:
        raise ClaimsError(f"trace sampling {sampling} is not between 1 and 100")
    return AccountTrace(destination=destination, sampling=sampling or 100)


def _reject_unsupported(nats: Mapping[str, Any]) -> None:
    if (traffic := get_claim(nats, "cluster_traffic", str)) not in ("", "system", "owner"):
        raise ClaimsError(f"unknown cluster traffic option: {quote(traffic)}")


def _subject(block: Mapping[str, Any], name: str = "subject") -> str:
    subject = get_claim(block, name, str)
    if not is_valid_subject(subject):
        raise ClaimsError(f"subject {quote(subject)} is not a valid subject")
    return subject


def _kind(block: Mapping[str, Any]) -> str:
    kind = get_claim(block, "type", str)
    if kind not in ("stream", "service"):
        raise ClaimsError(f"{quote(get_claim(block, 'subject', str))} must be a stream or a service, got {quote(kind)}")
    return kind


def _export(block: dict[str, Any]) -> Export:
    """Parse an export. A private export has no authorized importers until activation tokens are checked."""
    subject, private = _subject(block), get_claim(block, "token_req", bool)
    position = get_claim(block, "account_token_position", int)
    if _kind(block) == "stream":
        return StreamExport(subject=subject, account_token_position=position, token_required=private)
    response_type = get_claim(block, "response_type", str)
    if response_type not in _RESPONSE_TYPES:
        raise ClaimsError(f"invalid response type for service: {quote(response_type)}")
    return ServiceExport(
        subject=subject,
        account_token_position=position,
        token_required=private,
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
    sampling = block.get("sampling")
    percent = 0 if sampling == "headers" else get_claim(block, "sampling", int)
    if not 0 <= percent <= _PERCENT:
        raise ClaimsError(f"sampling percentage needs to be between 1-{_PERCENT}")
    return ServiceLatency(results=_subject(block, "results"), sampling=percent)


def _import(block: dict[str, Any]) -> Import:
    """Parse an import.

    `to` is the legacy form of `local_subject`: the local prefix for a stream, or the exporter's subject for a service.
    """
    subject, account, to = _subject(block), get_claim(block, "account", str), get_claim(block, "to", str)
    local = get_claim(block, "local_subject", str)
    if _kind(block) == "service":
        remote_subject, local_subject = (subject, local) if local else (to or subject, subject)
        return ServiceImport(
            account=account, subject=remote_subject, to=local_subject, share=get_claim(block, "share", bool)
        )
    if to and not local:
        local = f"{to.removesuffix('.')}.{number_wildcards(subject)}"
    trace = get_claim(block, "allow_trace", bool)
    return StreamImport(account=account, subject=subject, to=local or subject, allow_trace=trace)


def _tiered_jetstream(limits: Mapping[str, Any]) -> AccountJetStream | None:
    """Return the limits by replica count, or None if no tier has storage."""
    blocks = get_claim(limits, "tiered_limits", dict)
    if blocks and _jetstream(limits) is not None:
        raise ClaimsError("JetStream Limits and tiered JetStream Limits are mutually exclusive")
    tiers = tuple(
        JetStreamTier(replicas=replicas, limits=tier)
        for replicas, name in enumerate(("R1", "R2", "R3", "R4", "R5"), start=1)
        if (tier := _jetstream(get_claim(blocks, name, dict))) is not None
    )
    return AccountJetStream(tiers=tiers) if tiers else None


def _jetstream(limits: Mapping[str, Any]) -> AccountJetStream | None:
    """Return the JetStream limits, or None if the account has no storage. For other limits, 0 means unlimited."""
    memory, disk = get_claim(limits, "mem_storage", int), get_claim(limits, "disk_storage", int)
    if not memory and not disk:
        return None

    def limit(name: str) -> int:
        return get_claim(limits, name, int) or UNLIMITED

    return AccountJetStream(
        max_memory_bytes=memory,
        max_file_bytes=disk,
        max_streams=limit("streams"),
        max_consumers=limit("consumer"),
        max_ack_pending=limit("max_ack_pending"),
        memory_max_stream_bytes=limit("mem_max_stream_bytes"),
        file_max_stream_bytes=limit("disk_max_stream_bytes"),
        max_bytes_required=get_claim(limits, "max_bytes_required", bool),
    )


def _mappings(block: Mapping[str, Any]) -> Iterator[SubjectMapping]:
    for source in block:
        destinations = tuple(
            MappingDestination(
                subject=get_claim(to, "subject", str),
                weight=get_claim(to, "weight", int) or _PERCENT,
                cluster=get_claim(to, "cluster", str),
            )
            for to in get_objects(block, source)
        )
        error = find_mapping_error(source=source, destinations=destinations)
        if error is not None:
            raise ClaimsError(f"mapping {quote(source)}: {error}")
        yield SubjectMapping(source=source, destinations=destinations)


def _signing_keys(keys: list[Any]) -> Iterator[SigningKey]:
    """Parse signing keys, given as strings or as scoped keys with a user template."""
    for entry in keys:
        scope = entry if isinstance(entry, dict) else {"kind": _SCOPE, "key": entry}
        key, kind = scope.get("key"), scope.get("kind")
        if kind != _SCOPE:
            raise ClaimsError(f"unknown signing key scope {json.dumps(kind)}")
        if not isinstance(key, str) or not is_public(key, KeyKind.ACCOUNT):
            raise ClaimsError(f"{json.dumps(key)} is not a valid account signing key")
        template = json.dumps(get_claim(scope, "template", dict), sort_keys=True) if scope is entry else ""
        yield SigningKey(key=key, template=template)


def _revocations(nats: Mapping[str, Any]) -> Iterator[tuple[str, int]]:
    block = get_claim(nats, "revocations", dict)
    for key in block:
        yield key, get_claim(block, key, int)
