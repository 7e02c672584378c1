"""Validates activation tokens, which authorize imports of private exports.

Tokens with `exp` or `nbf` are not supported because nothing re-evaluates them over time. Their imports stay inactive.
"""

from __future__ import annotations

from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.imports_exports import Export, Import, ServiceImport
from services.shared.identity.errors import ClaimsError
from services.shared.identity.jwt_validation import Claims, decode_unverified, get_claim, get_objects, verify_jwt
from services.shared.subjects.tokens import covers

ALL_ACCOUNTS = "*"


def is_activated(imported: Import, *, importer: AccountOptions, exporter: AccountOptions, export: Export) -> bool:
    """Return whether the importer has a valid, unrevoked token from the exporter for this import."""
    token = next((token for candidate, token in _tokens(importer) if candidate == imported), "")
    kind = "service" if isinstance(imported, ServiceImport) else "stream"
    try:
        claims = verify_jwt(token, "activation")
        granted = get_claim(claims.nats, "subject", str)
        return (
            claims.subject == importer.name
            and get_claim(claims.nats, "kind", str) == kind
            and covers(granted, imported.subject)
            and covers(export.subject, granted)
            and _is_signed_by(claims, exporter)
            and not claims.expires_s
            and not claims.not_before_s
            and not _is_revoked(claims, exporter, export, kind)
        )
    except ClaimsError:
        return False


def _tokens(account: AccountOptions) -> tuple[tuple[Import, str], ...]:
    return () if account.claims is None else account.claims.tokens


def _is_signed_by(claims: Claims, exporter: AccountOptions) -> bool:
    """Return whether the token was signed by the exporter or one of its signing keys."""
    if claims.issuer == exporter.name:
        return True
    keys = () if exporter.claims is None else exporter.claims.signing_keys
    issuer_account = get_claim(claims.nats, "issuer_account", str)
    return issuer_account == exporter.name and any(key.key == claims.issuer for key in keys)


def _is_revoked(claims: Claims, exporter: AccountOptions, export: Export, kind: str) -> bool:
    assert exporter.claims is not None, "only JWTs have private exports"
    for block in get_objects(get_claim(decode_unverified(exporter.claims.jwt), "nats", dict), "exports"):
        if (block.get("subject"), block.get("type")) == (export.subject, kind):
            revocations = get_claim(block, "revocations", dict)
            return any(
                claims.issued_s <= get_claim(revocations, key, int)
                for key in (claims.subject, ALL_ACCOUNTS)
                if key in revocations
            )
    return False
