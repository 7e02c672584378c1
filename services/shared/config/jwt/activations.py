"""Activation tokens, which authorize imports of private exports."""

from __future__ import annotations

from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.imports_exports import Activation, Export, ValidityPeriod
from services.shared.identity.jwt_validation import get_claim, verify_jwt
from services.shared.identity.revocations import is_revoked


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
    activation: Activation | None, *, importer: str, exporter: AccountOptions, export: Export
) -> str:
    """Return why the token does not open the private export, or an empty string if it does.

    The router applies the token's validity period, because it has a clock.
    """
    if activation is None:
        return "the export is private and the import has no activation token"
    if not _is_signed_by(activation, exporter):
        return "the activation token is not signed by a current key of the exporting account"
    if is_revoked(export.revocations, importer, issued_s=activation.issued_s):
        return "the activation token is revoked"
    return ""


def _is_signed_by(activation: Activation, exporter: AccountOptions) -> bool:
    if activation.issuer == exporter.name:
        return activation.issuer_account in ("", exporter.name)
    keys = () if exporter.claims is None else exporter.claims.signing_keys
    return activation.issuer_account == exporter.name and any(key.key == activation.issuer for key in keys)
