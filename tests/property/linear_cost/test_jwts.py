"""Every list in account and user JWTs, through a push to a running router and a login."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, NamedTuple

import pytest

from natsfleet.router.auth.jwt_validation import validate_user_jwt
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.shared.config.jwt.active_accounts import parse_account_jwt, summarize_account
from natsfleet.shared.config.jwt.loaded_accounts import LoadedAccounts
from natsfleet.shared.engine.rules import compile_permissions
from tests.kit.config_files import options
from tests.kit.growth import Meter, assert_linear
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.property.linear_cost.keys import issuers, public_keys
from tests.property.linear_cost.router import run_router

SIZE: Final = 200
OPERATOR, APP, OTHER, SIGNER, USER = map(Issuer, ("operator", "account", "account", "account", "user"))
CONFIG: Final = operator_config(OPERATOR) + resolver_preload_config({APP: account_jwt(APP, OPERATOR)})
_names = map(str, itertools.count())
"""Makes each JWT new to the caches."""


class Claims(NamedTuple):
    """The claims of APP, of the account that it imports from, and of a user whom `SIGNER` or APP issues."""

    app: dict[str, Any] | None = None
    other: dict[str, Any] | None = None
    user: dict[str, Any] | None = None
    is_scoped: bool = False


def strings(template: str, count: int) -> list[str]:
    return [template.replace("#", str(number)) for number in range(count)]


def entries(kind: str, template: str, count: int, **more: Any) -> list[dict[str, Any]]:
    return [{"type": kind, "subject": subject, **more} for subject in strings(template, count)]


def imports(kind: str, exported: str, imported: str, count: int) -> Claims:
    return Claims(
        app={"imports": entries(kind, imported, count, account=OTHER.public)},
        other={"exports": entries(kind, exported, count)},
    )


@cache
def activation(subject: str) -> str:
    claims = {"type": "activation", "version": 2, "kind": "service", "subject": subject, "issuer_account": OTHER.public}
    return SIGNER.issue(APP.public, claims)


def activations(count: int) -> Claims:
    """The exporter's signing keys and revocations grow too, because each token is checked against them."""
    keys, listed = public_keys("account", count), entries("service", "s.#", count // 2, account=OTHER.public)
    export = {"type": "service", "subject": "s.*", "token_req": True, "revocations": dict.fromkeys(keys, 1)}
    return Claims(
        app={"imports": [entry | {"token": activation(entry["subject"])} for entry in listed]},
        other={"exports": [export], "signing_keys": [*keys, SIGNER.public]},
    )


def scope(key: str, allow: list[str]) -> dict[str, Any]:
    return {"kind": "user_scope", "key": key, "template": {"pub": {"allow": allow}}}


def permissions(count: int) -> dict[str, Any]:
    return {side: {"allow": strings("a.#.*", count), "deny": strings("*.#.x", count)} for side in ("pub", "sub")}


def callout(count: int) -> Claims:
    block = {"auth_users": public_keys("user", count), "allowed_accounts": public_keys("account", count)}
    return Claims(app={"authorization": block})


ROWS: Final[dict[str, Callable[[int], Claims]]] = {
    "stream imports": partial(imports, "stream", "s.#", "s.#"),
    "service imports": partial(imports, "service", "s.#", "s.#"),
    "wildcard stream imports": partial(imports, "stream", "s.#.>", "s.#.*"),
    "wildcard service imports": partial(imports, "service", "*.#.>", "*.#.x"),
    "activations": activations,
    "revocations": lambda n: Claims(app={"revocations": dict.fromkeys(public_keys("user", n), 1)}),
    "signing keys": lambda n: Claims(app={"signing_keys": public_keys("account", n)}),
    "scopes": lambda n: Claims(
        app={"signing_keys": [scope(key, ["a"]) for key in (*public_keys("account", n), SIGNER.public)]}, is_scoped=True
    ),
    "templates with tags": lambda n: Claims(
        app={"signing_keys": [scope(SIGNER.public, strings("a.{{tag(k#)}}", n))]},
        user={"tags": strings("k#:v", n)},
        is_scoped=True,
    ),
    "templates with account tags": lambda n: Claims(
        app={
            "signing_keys": [scope(SIGNER.public, strings("a.{{account-tag(k#)}}", n))],
            "tags": strings("k#:v", n),
        },
        is_scoped=True,
    ),
    "mappings": lambda n: Claims(app={"mappings": {source: [{"subject": "b.$1"}] for source in strings("a.#.*", n)}}),
    "mapping destinations": lambda n: Claims(
        app={"mappings": {"a": [{"subject": name, "cluster": name} for name in strings("c#", n)]}}
    ),
    "default permissions": lambda n: Claims(app={"default_permissions": permissions(n)}),
    "callout users and accounts": callout,
    "tiers": lambda n: Claims(app={"limits": {"tiered_limits": {name: {} for name in strings("R#", n)}}}),
    "user permissions": lambda n: Claims(user=permissions(n)),
    "source networks": lambda n: Claims(user={"src": [*strings("fd00:#::/32", n), "127.0.0.0/8"]}),
    "times": lambda n: Claims(
        user={"times": [{"start": "00:00:01", "end": "00:00:00"}, {"start": "23:00:00", "end": "01:00:00"}] * n}
    ),
    "connection types": lambda n: Claims(user={"allowed_connection_types": [*strings("T#", n), "STANDARD"]}),
}


def push(tokens: dict[str, str], meter: Meter) -> LiveConfig:
    """Apply account JWTs as the resolver, the supervisor and a router do."""
    before, routers = options(CONFIG), list[LiveConfig]()
    meter.run("summary", lambda: list(map(summarize_account, tokens.values())))
    meter.run("parse", lambda: list(map(parse_account_jwt, tokens.values())))
    changes = meter.run("authorize", lambda: LoadedAccounts(before).update(tokens))
    assert {account.name for account in changes.accounts} >= tokens.keys()
    assert not any(account.claims and account.claims.inactive_imports for account in changes.accounts)
    run_router(before, meter, lambda live: (live.change_accounts(changes), routers.append(live)))
    return routers[0]


def push_and_log_in(row: str, count: int, meter: Meter) -> None:
    claims = ROWS[row](count)
    accounts = {APP: claims.app or {}, OTHER: claims.other or {}}
    live = push(
        {key.public: account_jwt(key, OPERATOR, name=next(_names), **own) for key, own in accounts.items()}, meter
    )
    if claims.is_scoped:
        nats = {"type": "user", "version": 2, "issuer_account": APP.public, **(claims.user or {})}
        jwt = SIGNER.issue(USER.public, nats, name=next(_names))
    else:
        jwt = user_jwt(USER, APP, members={"name": next(_names)}, **(claims.user or {}))
    user = meter.run(
        "login", lambda: validate_user_jwt(jwt, directory=live.directory, address="127.0.0.1", now_ns=time.time_ns())
    )
    if (granted := user.permissions) is not None:
        meter.run("permissions", lambda: compile_permissions(granted))


@pytest.mark.parametrize("row", ROWS)
def test_cost_is_linear(row: str) -> None:
    assert_linear(partial(push_and_log_in, row), SIZE)


def test_cost_is_linear_in_the_importers_of_an_account() -> None:
    def push_importers(count: int, meter: Meter) -> None:
        tokens = {
            OTHER.public: account_jwt(OTHER, OPERATOR, name=next(_names), exports=entries("service", "s.#", count))
        }
        for account, entry in zip(
            issuers("account", count), entries("service", "s.#", count, account=OTHER.public), strict=True
        ):
            tokens[account.public] = account_jwt(account, OPERATOR, name=next(_names), imports=[entry])
        push(tokens, meter)

    assert_linear(push_importers, SIZE // 2)
