"""An account update gives the same result as rebuilding everything, at a cost that other accounts do not add to."""

from __future__ import annotations

import random
from collections.abc import Mapping
from functools import partial
from typing import Any

import pytest

from natsfleet.resolver.activation import AccountActivator
from natsfleet.router.config.compiler import compile_router_config, with_account_changes
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.shared.config.jwt.account_changes import AccountTable
from natsfleet.shared.config.jwt.active_accounts import parse_account_jwt, take_parsed
from natsfleet.shared.config.jwt.loaded_accounts import LoadedAccounts
from natsfleet.shared.config.jwt.pushed_accounts import with_changed_accounts
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.node import Options
from tests.golden.stepped_router import IDENTITY
from tests.kit.call_counts import count_calls
from tests.kit.config_files import load
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config

OPERATOR, UNTRUSTED = Issuer("operator"), Issuer("operator")
SYSTEM, *ACCOUNTS = (Issuer("account") for _ in range(7))
SUBJECTS = ("a", "b")
KINDS = ("stream", "service")


def compile_config(options: Options) -> RouterConfig:
    return compile_router_config(options, identity=IDENTITY, ports={}, synthetic_secret="S" * 8, git_commit="")


class Node:
    """The account state of a supervisor, a resolver and a router."""

    def __init__(self) -> None:
        preloads = resolver_preload_config({SYSTEM: account_jwt(SYSTEM, OPERATOR)})
        options = load(operator_config(OPERATOR, system_account=SYSTEM.public) + preloads).options
        self.supervisor = LoadedAccounts(options)
        self.resolver = AccountActivator(lambda _: None, options)
        self.table = AccountTable(options)
        self.router = compile_config(options)

    def update(self, tokens: Mapping[str, str]) -> None:
        changes = self.supervisor.update(tokens)
        self.table.apply(changes)
        self.resolver.reload(self.table.options, changes)
        self.router = with_account_changes(self.router, changes, table=self.table, compile=compile_config)


def build_import(importer: Issuer, exporter: Issuer, subject: str, kind: str, *, has_token: bool) -> dict[str, Any]:
    claims = {"type": "activation", "version": 2, "subject": subject, "kind": kind}
    token = {"token": exporter.issue(importer.public, claims)} if has_token else {}
    return {"account": exporter.public, "subject": subject, "type": kind, **token}


def random_jwt(rng: random.Random, account: Issuer) -> str:
    """Return a deletion, an unusable JWT, or one with random settings, exports and imports."""
    if account is not SYSTEM and rng.random() < 0.2:
        return rng.choice(("", "nonsense", account_jwt(account, UNTRUSTED)))
    subjects = [(subject, kind) for subject in SUBJECTS for kind in KINDS]
    exports = [
        {"subject": subject, "type": kind, "token_req": rng.random() < 0.5}
        | ({"response_type": rng.choice(("Singleton", "Stream"))} if kind == "service" else {})
        for subject, kind in rng.sample(subjects, 3)
    ]
    exporters = [other for other in (SYSTEM, *ACCOUNTS) if other is not account]
    imports = [
        build_import(account, rng.choice(exporters), subject, kind, has_token=rng.random() < 0.8)
        for subject, kind in rng.sample(subjects, rng.choice((0, 0, 1, 2)))
    ]
    settings = rng.choice(({}, {"trace": {"dest": "traces"}}, {"mappings": {"from": [{"subject": "to"}]}}))
    return account_jwt(
        account, OPERATOR, limits={"conn": rng.randrange(3)}, exports=exports, imports=imports, **settings
    )


def by_name(options: Options) -> dict[str, AccountOptions]:
    return {account.name: account for account in options.accounts}


def mapped_accounts(config: RouterConfig) -> set[str]:
    return {name for name, mappings in config.mappings.items() if mappings is not None}


@pytest.mark.parametrize("seed", range(4))
def test_updates_agree_with_a_full_rebuild(seed: int) -> None:
    rng, node = random.Random(seed), Node()
    expected, resolved_imports = node.supervisor.options, 0
    for _ in range(60):
        accounts = rng.sample((SYSTEM, *ACCOUNTS), rng.choice((1, 1, 3)))
        tokens = {account.public: random_jwt(rng, account) for account in accounts}
        node.update(tokens)

        expected = with_changed_accounts(expected, tokens)
        assert by_name(node.supervisor.options) == by_name(node.table.options) == by_name(expected)
        router, resolver = compile_config(expected), AccountActivator(lambda _: None, expected)
        assert node.router.directory == router.directory
        assert (node.router.imports, node.router.traces) == (router.imports, router.traces)
        assert mapped_accounts(node.router) == mapped_accounts(router)
        assert (node.resolver.accounts, node.resolver.missing) == (resolver.accounts, resolver.missing)
        resolved_imports += sum(len(imports.streams) + len(imports.services) for imports in router.imports.values())
    assert resolved_imports > 30


def test_work_does_not_grow_with_other_accounts() -> None:
    exporter, node = ACCOUNTS[0], Node()
    node.update({exporter.public: account_jwt(exporter, OPERATOR, exports=[{"subject": "a", "type": "service"}])})

    def issue(account: Issuer, name: str) -> dict[str, str]:
        imports = [build_import(account, exporter, "a", "service", has_token=False)]
        return {account.public: account_jwt(account, OPERATOR, name=name, imports=imports)}

    def count_load_push_and_delete() -> list[int]:
        account = Issuer("account")
        updates = (issue(account, "first"), issue(account, "second"), {account.public: ""})
        return [count_calls(partial(node.update, tokens)) for tokens in updates]

    count_load_push_and_delete()  # Runs the lazy imports.
    alone = count_load_push_and_delete()
    for _ in range(200):
        node.update(issue(Issuer("account"), "other"))
    assert len(node.router.imports) == 200
    for before, after in zip(alone, count_load_push_and_delete(), strict=True):
        assert after - before < 50


def test_supervisor_checks_only_the_issuer_of_an_account_that_the_resolver_verified() -> None:
    supervisor, calls = Node().supervisor, {}
    for name, issuer in (("unverified", OPERATOR), ("verified", OPERATOR), ("untrusted", UNTRUSTED)):
        account = Issuer("account")
        tokens = {account.public: account_jwt(account, issuer)}
        if name != "unverified":
            parse_account_jwt(tokens[account.public])
        calls[name] = count_calls(partial(supervisor.update, tokens, take_parsed(tokens.values())))
        assert (account.public in by_name(supervisor.options)) == (issuer is OPERATOR)
    assert calls["verified"] < calls["unverified"] - 100
