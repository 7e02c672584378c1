"""Options that the operator JWTs imply."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from services.shared.config.options.node import Options
from services.shared.identity.jwt_validation import decode_unverified, get_claim, get_strings

URL_RESOLVER: Final = "URL"


def with_operator_defaults(options: Options) -> Options:
    """Accept any operator's system account, and resolve accounts at a single operator's `account_server_url`."""
    operators = options.operators
    claims = [decode_unverified(token)["nats"] for token in operators.jwts]
    if options.system_account and any(nats.get("system_account") == options.system_account for nats in claims):
        operators = replace(operators, system_account=options.system_account)
    url = get_claim(claims[0], "account_server_url", str) if len(claims) == 1 else ""
    if not operators.resolver and url.lower().startswith(("http://", "https://")):
        operators = replace(operators, resolver=URL_RESOLVER, url=f"{url.rstrip('/')}/accounts/")
    return replace(options, operators=operators)


@lru_cache(maxsize=1)
def strict_issuers(operator_jwts: tuple[str, ...]) -> frozenset[str]:
    """Return the signing keys of operators with `strict_signing_key_usage`. Their accounts must use signing keys too."""
    claims = [decode_unverified(token)["nats"] for token in operator_jwts]
    strict = [nats for nats in claims if get_claim(nats, "strict_signing_key_usage", bool)]
    return frozenset(key for nats in strict for key in get_strings(nats, "signing_keys"))
