"""Valid claims that use every field, as the starting point for mutated JWTs."""

from __future__ import annotations

import json
from typing import Final

from tests.fuzz.live.setups import Json, key
from tests.fuzz.live.variations import sign
from tests.kit.jwts import UNLIMITED_ACCOUNT, UNLIMITED_USER

_PERMISSIONS: Final[Json] = {
    "pub": {"allow": ["s.>", "a.*"], "deny": ["s.secret"]},
    "sub": {"allow": [">", "q.* workers"], "deny": ["secret.>"]},
    "resp": {"max": 1, "ttl": 10**9},
}
_YEAR_2100_S: Final = 4_102_444_800


def user_claims(subject: str, *, issuer: str, audience: str = "") -> Json:
    nats = {
        **_PERMISSIONS,
        **UNLIMITED_USER,
        "src": ["127.0.0.0/8", "::1/128"],
        "times": [{"start": "00:00:00", "end": "23:59:59"}],
        "times_location": "UTC",
        "allowed_connection_types": ["STANDARD", "WEBSOCKET", "LEAFNODE", "MQTT"],
        "bearer_token": True,
        "tags": ["team:a"],
        "type": "user",
        "version": 2,
    }
    top = {"jti": "J", "iat": 1, "nbf": 1, "exp": _YEAR_2100_S, "iss": issuer, "sub": subject, "name": "n"}
    return {**top, "aud": audience, "nats": nats}


def spare_account_claims(*, issued_s: int) -> Json:
    """Return the claims of an account that neither the bystander nor the fuzzer depends on."""
    spare, exporter = key("account", "SPARE").public, key("account", "EXPORTER")
    activation = {"subject": "news.private", "kind": "stream", "type": "activation", "version": 2}
    token = sign(json.dumps({"iat": 1, "iss": exporter.public, "sub": spare, "nats": activation}).encode(), exporter)
    template = {**UNLIMITED_USER, "pub": {"allow": ["own.{{name()}}.{{tag(team)}}"]}, "bearer_token": True}
    tier = {"mem_storage": 1 << 20, "disk_storage": 1 << 20, "streams": 2, "consumer": 2, "max_ack_pending": 10}
    service = {"response_type": "Stream", "response_threshold": 10**9, "account_token_position": 2, "allow_trace": True}
    nats = {
        "limits": UNLIMITED_ACCOUNT | {"conn": 100, "tiered_limits": {"R1": tier}},
        "imports": [
            {"subject": "help.*", "local_subject": "ask.$1", "type": "service", "account": exporter.public},
            {"subject": "news.private", "type": "stream", "account": exporter.public, "token": token},
        ],
        "exports": [
            {"subject": "out.>", "type": "stream", "token_req": True, "revocations": {"*": 1}},
            {"subject": "do.*", "type": "service", "service_latency": {"sampling": 50, "results": "l"}, **service},
        ],
        "signing_keys": [
            key("account", "signing").public,
            {"kind": "user_scope", "key": key("account", "scoped").public, "role": "r", "template": template},
        ],
        "mappings": {"m.*": [{"subject": "n.{{wildcard(1)}}", "weight": 60, "cluster": "C"}]},
        "revocations": {key("user", "revoked").public: 1},
        "default_permissions": _PERMISSIONS,
        "authorization": {"auth_users": [], "allowed_accounts": [], "xkey": ""},
        "trace": {"dest": "trace", "sampling": 50},
        "cluster_traffic": "system",
        "tags": ["t"],
        "type": "account",
        "version": 2,
    }
    return {"iat": issued_s, "exp": _YEAR_2100_S, "iss": key("operator", "O").public, "sub": spare, "nats": nats}


def deletion_claims() -> Json:
    operator = key("operator", "O").public
    return {"iat": 1, "iss": operator, "sub": operator, "nats": {"accounts": [key("account", "SPARE").public]}}
