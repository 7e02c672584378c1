"""Activation tokens, which authorize imports of private exports."""

from __future__ import annotations

from collections.abc import Set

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
