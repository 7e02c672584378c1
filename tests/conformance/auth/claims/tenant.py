"""Turns a row of the claims table into keys and JWTs.

A row gives claims as changes to an unlimited operator, account, exporting account and user. `top` holds top-level
claims, None removes a claim, and `@NAME` stands for a public key. An import's `token` may be a dict of activation claims.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from tests.kit.jwts import UNLIMITED_ACCOUNT, UNLIMITED_USER, Issuer, resolver_preload_config

OPERATOR, OPERATOR_SIGNER, SYSTEM = Issuer("operator"), Issuer("operator"), Issuer("account")
LISTENERS = 'http: "127.0.0.1:-1"\nleafnodes { listen: "127.0.0.1:-1" }\njetstream { store_dir: "$FOLDER/store" }\n'


@dataclass
class Row:
    """`probe` must observe `expected`. Rows with `operator` or `config` get a server of their own."""

    name: str
    probe: Callable[..., Awaitable[Any]] | None
    expected: Any
    user: dict[str, Any] = field(default_factory=dict)
    account: dict[str, Any] = field(default_factory=dict)
    exporter: dict[str, Any] = field(default_factory=dict)
    operator: dict[str, Any] = field(default_factory=dict)
    config: str = ""


class Tenant:
    """The keys and JWTs of one row. `by` in a row's claims names the signing key."""

    def __init__(self, row: Row) -> None:
        self.row = row
        self.keys = {name: Issuer("account") for name in ("ACCOUNT", "SIGNER", "EXPORTER", "EXPORTER_SIGNER")}
        self.keys |= {"USER": Issuer("user"), "PEER": Issuer("user"), "SYSTEM": SYSTEM}
        self.keys |= {"OPERATOR": OPERATOR, "OPERATOR_SIGNER": OPERATOR_SIGNER}

    def fill(self, value: Any) -> Any:
        """Replace each `@NAME` with that public key."""
        return json.loads(re.sub(r"@([A-Z_]+)", lambda match: self.keys[match[1]].public, json.dumps(value)))

    def user_jwt(self) -> str:
        """Return the JWT of the row's user."""
        is_scoped = any(isinstance(key, dict) for key in self.row.account.get("signing_keys", ()))
        return self._issue("user", "USER", "ACCOUNT", ({} if is_scoped else UNLIMITED_USER) | self.row.user)

    def peer_jwt(self, account: str) -> str:
        """Return the JWT of an unrestricted user in `account`."""
        return self._issue("user", "PEER", account, UNLIMITED_USER)

    def account_jwts(self) -> dict[Issuer, str]:
        jwts = {}
        for name, claims in (("ACCOUNT", self.row.account), ("EXPORTER", self.row.exporter)):
            limits = claims.get("limits", {})
            changes = {"limits": None if limits is None else _present(UNLIMITED_ACCOUNT | limits)}
            if "imports" in claims:
                changes["imports"] = [self._import(block) for block in claims["imports"]]
            jwts[self.keys[name]] = self._issue("account", name, "OPERATOR", claims | changes)
        return jwts

    def config(self, accounts: dict[Issuer, str]) -> str:
        """Return a server configuration with the row's operator and these accounts."""
        operator = self._issue("operator", "OPERATOR", "OPERATOR", {"system_account": "@SYSTEM"} | self.row.operator)
        signer = "OPERATOR_SIGNER" if "signing_keys" in self.row.operator else "OPERATOR"
        system = self._issue("account", "SYSTEM", signer, {"limits": UNLIMITED_ACCOUNT})
        more = self.fill(self.row.config).replace("USER_JWT", self.user_jwt() if self.row.config else "")
        preloads = resolver_preload_config({SYSTEM: system, **accounts})
        return f'{LISTENERS}operator: "{operator}"\nresolver: MEMORY\n{more}\n{preloads}'

    def _import(self, block: dict[str, Any]) -> dict[str, Any]:
        block = {"account": "@EXPORTER", **block}
        if isinstance(block.get("token"), dict):
            claims = {"subject": block["subject"], "kind": block["type"], **block["token"]}
            block["token"] = self._issue("activation", "ACCOUNT", "EXPORTER", claims)
        return block

    def _issue(self, kind: str, subject: str, default_issuer: str, claims: dict[str, Any]) -> str:
        nats = _present(self.fill({"type": kind, "version": 2, **claims}))
        top, issuer = nats.pop("top", {}), self.keys[nats.pop("by", default_issuer)]
        if nats.get("version") == 1:
            return issuer.issue_v1(self.keys[subject].public, nats, **top)
        return issuer.issue(self.keys[subject].public, nats, **top)


def _present(claims: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in claims.items() if value is not None}
