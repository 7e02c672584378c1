"""Valid JWTs that use most claims, as starting points for mutations."""

from __future__ import annotations

import time

from tests.kit.jwts import Issuer, account_jwt, user_jwt

OPERATOR, SYSTEM, EXPORTER, SIGNER, SCOPED = Issuer("operator"), *(Issuer("account") for _ in range(4))
USER = Issuer("user")
NOW_S = int(time.time())
PERIOD = {"nbf": NOW_S - 86_400, "exp": NOW_S + 86_400}
RESTRICTIONS = {
    "pub": {"allow": ["a.>"], "deny": ["a.b"]},
    "sub": {"allow": ["a.* q"]},
    "resp": {"max": 2, "ttl": 1000},
    "src": ["127.0.0.0/8"],
    "times": [{"start": "00:00:00", "end": "23:59:59"}, {"start": "23:00:00", "end": "22:59:59"}],
    "times_location": "UTC",
    "allowed_connection_types": ["STANDARD"],
    "proxy_required": False,
}
EXPORTER_JWT = account_jwt(EXPORTER, OPERATOR, exports=[{"type": "stream", "subject": "e.*", "token_req": True}])


def sample_activation(account: Issuer) -> str:
    claims = {"type": "activation", "version": 2, "subject": "e.*", "kind": "stream", "issuer_account": EXPORTER.public}
    return EXPORTER.issue(account.public, claims, **PERIOD)


def sample_account(account: Issuer, *, activation: str = "") -> str:
    """Return an account that imports `e.*` from EXPORTER."""
    template = RESTRICTIONS | {"pub": {"allow": ["{{tag(team)}}.{{name()}}"]}, "subs": 9}
    latency = {"sampling": 50, "results": "latency"}
    token = activation or sample_activation(account)
    return account_jwt(
        account,
        OPERATOR,
        name="shop",
        exp=PERIOD["exp"],
        limits={"exports": 2, "disallow_bearer": False, "tiered_limits": {"R1": {"disk_storage": 0, "streams": 1}}},
        signing_keys=[SIGNER.public, {"kind": "user_scope", "key": SCOPED.public, "template": template}],
        revocations={"*": NOW_S - 1000},
        default_permissions={"pub": {"deny": ["no"]}},
        mappings={"m.*": [{"subject": "n.$1", "weight": 60, "cluster": "C"}]},
        trace={"dest": "traces", "sampling": 5},
        imports=[
            {"type": "stream", "subject": "e.*", "account": EXPORTER.public, "local_subject": "i.$1", "token": token},
            {"type": "service", "subject": "ask", "account": EXPORTER.public, "share": True},
        ],
        exports=[
            {"type": "stream", "subject": "s.*", "account_token_position": 2, "revocations": {"*": 1}},
            {"type": "service", "subject": "t", "response_type": "Singleton", "service_latency": latency},
        ],
        cluster_traffic="owner",
        info_url="https://example.com",
        tags=["a:b"],
    )


def sample_users(account: Issuer) -> list[tuple[str, Issuer]]:
    """Return user JWTs, each with the key that signed it."""
    scoped = {"type": "user", "version": 2, "issuer_account": account.public, "tags": ["team:red"]}
    return [
        (user_jwt(USER, account, members=PERIOD, **RESTRICTIONS), account),
        (user_jwt(USER, SIGNER, issuer_account=account.public, bearer_token=True), SIGNER),
        (SCOPED.issue(USER.public, scoped, name="bob"), SCOPED),
    ]
