"""Conversion of operator-issued account JWTs to options."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.accounts import (
    AccountJetStream,
    AccountOptions,
    MappingDestination,
    SubjectMapping,
)
from natsfleet.shared.config.options.imports_exports import ServiceImport, StreamImport, ValidityPeriod
from natsfleet.shared.config.validation import validate_options
from tests.kit.config_files import load
from tests.kit.jwts import Issuer, account_jwt, operator_config, operator_jwt, resolver_preload_config

OPERATOR, UNTRUSTED, SYSTEM, APP, OTHER = (Issuer(kind) for kind in ("operator", "operator", *("account",) * 3))
VALID_JWTS = {SYSTEM: account_jwt(SYSTEM, OPERATOR), APP: account_jwt(APP, OPERATOR, name="APP")}
OPERATOR_CONFIG = operator_config(OPERATOR, system_account=SYSTEM.public)


def accounts(jwts: dict[Issuer, str], start: str = OPERATOR_CONFIG) -> dict[str, AccountOptions]:
    """Load the JWTs and return the accounts by public key."""
    return {account.name: account for account in load(start + resolver_preload_config(jwts)).options.accounts}


def test_jwt_becomes_account_options() -> None:
    jwt = account_jwt(
        APP,
        OPERATOR,
        name="APP",
        limits={"conn": 3, "leaf": 0, "disk_storage": -1, "streams": 7},
        mappings={"a": [{"subject": "b"}]},
    )
    account = accounts({**VALID_JWTS, APP: jwt})[APP.public]
    assert (account.limits.max_connections, account.limits.max_leafnodes, account.limits.max_payload_bytes) == (
        3,
        0,
        -1,
    )
    assert account.jetstream == AccountJetStream(max_memory_bytes=0, max_streams=7)
    assert account.mappings == (SubjectMapping(source="a", destinations=(MappingDestination(subject="b"),)),)
    assert account.claims is not None
    assert (account.claims.name, account.claims.issuer, account.claims.jwt) == ("APP", OPERATOR.public, jwt)


def test_only_trusted_operators_issue_accounts() -> None:
    assert set(accounts({**VALID_JWTS, OTHER: account_jwt(OTHER, UNTRUSTED)})) == {SYSTEM.public, APP.public}
    strict = operator_config(
        OPERATOR, system_account=SYSTEM.public, strict_signing_key_usage=True, signing_keys=[UNTRUSTED.public]
    )
    assert set(accounts({**VALID_JWTS, OTHER: account_jwt(OTHER, UNTRUSTED)}, strict)) == {OTHER.public}


def test_unauthorized_imports_are_dropped() -> None:
    exports = [
        {"subject": "open.>", "type": "stream"},
        {"subject": "private.>", "type": "stream", "token_req": True},
        {"subject": "do", "type": "service"},
    ]

    def token(**extra: int) -> str:
        claims = {"type": "activation", "version": 2, "subject": "private.a", "kind": "stream"}
        return APP.issue(OTHER.public, claims, **extra)

    def stream(subject: str, **more: str) -> dict[str, str]:
        return {"subject": subject, "account": APP.public, "type": "stream", **more}

    imports = [
        stream("open.a", to="old"),
        stream("open.*.b", local_subject="new.$1"),
        stream("closed"),
        stream("private.b"),
        stream("private.a", token=token()),
        {"subject": "do", "account": APP.public, "type": "service", "local_subject": "ask"},
        {"subject": "called", "to": "do", "account": APP.public, "type": "service"},
        {"subject": "x", "account": UNTRUSTED.public, "type": "stream"},
    ]
    jwts = {
        **VALID_JWTS,
        APP: account_jwt(APP, OPERATOR, exports=exports),
        OTHER: account_jwt(OTHER, OPERATOR, imports=imports),
    }
    importer = accounts(jwts)[OTHER.public]
    assert importer.stream_imports == (
        StreamImport(account=APP.public, subject="open.a", to="old.open.a"),
        StreamImport(account=APP.public, subject="open.*.b", to="new.$1"),
        StreamImport(account=APP.public, subject="private.a", to="private.a"),
    )
    assert importer.service_imports == (
        ServiceImport(account=APP.public, subject="do", to="ask"),
        ServiceImport(account=APP.public, subject="do", to="called"),
    )
    assert importer.claims is not None
    assert [(item.imported.subject, item.reason) for item in importer.claims.inactive_imports] == [
        ("closed", "the exporting account does not export this subject"),
        ("private.b", "the export is private and the import has no activation token"),
        ("x", "the exporting account is unknown or invalid"),
    ]
    imports[4] = stream("private.a", token=token(exp=1 << 40))
    importer = accounts({**jwts, OTHER: account_jwt(OTHER, OPERATOR, imports=imports)})[OTHER.public]
    assert importer.stream_imports[2].period == ValidityPeriod(expires_s=1 << 40)


def test_valid_options_pass() -> None:
    validate_options(load(OPERATOR_CONFIG + resolver_preload_config(VALID_JWTS)).options)
    bare = f"trusted: {OPERATOR.public}\nresolver: MEM\nsystem_account: {SYSTEM.public}\n"
    validate_options(load(bare + resolver_preload_config(VALID_JWTS)).options)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f'operator: "{operator_jwt(OPERATOR)}"', "operators require an account resolver to be configured"),
        (
            f"{OPERATOR_CONFIG}trusted: {OPERATOR.public}",
            "conflicting options for 'TrustedKeys' and 'TrustedOperators'",
        ),
        (OPERATOR_CONFIG, "error resolving system account: account missing"),
        (f"{OPERATOR_CONFIG}accounts {{A {{}}}}", "operators do not allow Accounts to be configured directly"),
        (
            f"{OPERATOR_CONFIG}authorization {{users: [{{user: a}}]}}",
            "operators do not allow users to be configured directly",
        ),
        (f"{OPERATOR_CONFIG}no_auth_user: a", "no_auth_user not compatible with Trusted Operator"),
        (
            f"{OPERATOR_CONFIG}system_account: {APP.public}",
            "system_account in config and operator JWT must be identical",
        ),
    ],
)
def test_operator_mode_rejects_conflicting_options(text: str, reason: str) -> None:
    with pytest.raises(ValidationError) as raised:
        validate_options(load(text).options)
    assert str(raised.value) == reason


@pytest.mark.parametrize(
    ("block", "reason"),
    [
        ("port: 1, authorization {users: [{user: a}]}", "operator mode does not allow specifying users in leafnode"),
        ("port: 1, authorization {account: A}", "operator mode and non account nkeys are incompatible"),
        (
            "remotes: [{url: 'nats://a'}]",
            "operator mode requires account nkeys in remotes. Please add an `account` key",
        ),
        ("remotes: [{url: 'nats://a', account: OTHER}]", 'cannot find local account "OTHER"'),
    ],
)
def test_leafnode_accounts_must_be_nkeys(block: str, reason: str) -> None:
    with pytest.raises(ValidationError) as raised:
        text = OPERATOR_CONFIG + resolver_preload_config(VALID_JWTS) + f"leafnodes {{{block}}}"
        validate_options(load(text.replace("OTHER", OTHER.public)).options)
    assert str(raised.value).startswith(reason.replace("OTHER", OTHER.public))
