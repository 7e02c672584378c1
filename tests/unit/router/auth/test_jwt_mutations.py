"""10,000 seeded mutations of user, account and activation JWTs: no forgery is accepted, and nothing else is raised.

`tests/differential/test_jwt_mutations.py` compares the verdicts on correctly signed mutations with nats-server's.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest
from msgspec.structs import replace

from natsfleet.router.accounts.imports import imports_by_account
from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import ConnectionType, ListenerKind, compile_directory
from natsfleet.router.auth.result import AuthContext, Authorized, Rejected
from natsfleet.shared.config.jwt.account_claims import build_account_options
from natsfleet.shared.config.jwt.trusted_accounts import with_trusted_accounts
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.operators import OperatorOptions
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import verify_jwt
from natsfleet.shared.process.steps import run_at_once
from tests.kit.jwt_mutations import mutate_claims, mutate_text, resign
from tests.kit.jwt_samples import (
    EXPORTER,
    EXPORTER_JWT,
    NOW_S,
    OPERATOR,
    USER,
    sample_account,
    sample_activation,
    sample_users,
)
from tests.kit.jwts import Issuer

ACCOUNT = Issuer("account")
USERS = sample_users(ACCOUNT)
SIGNATURE = USER.sign("nonce")
CONTEXT = AuthContext(
    listener=ListenerKind.CLIENT,
    connection_type=ConnectionType.STANDARD,
    nonce=b"nonce",
    remote_ip="127.0.0.1",
    now_ns=NOW_S * 10**9,
)
TRUST = OperatorOptions(bare_keys=(OPERATOR.public,), resolver="MEMORY")
EXPORTER_OPTIONS = build_account_options(verify_jwt(EXPORTER_JWT, "account"), jwt=EXPORTER_JWT)


def load(account: str) -> Options:
    """Return the options of a server that was given this account JWT."""
    try:
        loaded = (build_account_options(verify_jwt(account, "account"), jwt=account),)
    except ClaimsError:
        loaded = ()
    return with_trusted_accounts(Options(operators=replace(TRUST, preloads=(EXPORTER_OPTIONS, *loaded))))


def is_admitted(options: Options, jwt: str) -> bool:
    directory = compile_directory(options, synthetic_secret="a1B2c3D4")
    result = authenticate(connect_options=ConnectOptions(jwt=jwt, sig=SIGNATURE), context=CONTEXT, directory=directory)
    assert isinstance(result, Authorized | Rejected)
    return isinstance(result, Authorized)


def has_stream_import(options: Options) -> bool:
    return any(imports.streams for imports in run_at_once(imports_by_account(options)).values())


def forgeries(token: str, kind: str, *, count: int) -> Iterator[str]:
    """Yield changed tokens that the issuer did not sign. Line breaks are no change, as decoders skip them."""
    random, attacker = Random(count), Issuer(kind)
    while count:
        changed = mutate_claims(token, random)
        forged = random.choice(
            (
                *(mutate_text(token, random),) * 3,
                changed,
                resign(changed, attacker),
                resign(changed, attacker, iss=attacker.public),
            )
        )
        if forged.replace("\r", "").replace("\n", "") != token:
            count -= 1
            yield forged


@pytest.mark.parametrize("number", range(len(USERS)))
def test_forged_users_are_rejected(number: int) -> None:
    options, (token, _) = load(sample_account(ACCOUNT)), USERS[number]
    assert is_admitted(options, token)
    assert [jwt for jwt in forgeries(token, "account", count=1500 + number) if is_admitted(options, jwt)] == []


def test_forged_accounts_admit_nobody() -> None:
    token, user = sample_account(ACCOUNT), USERS[0][0]
    assert is_admitted(load(token), user)
    assert [jwt for jwt in forgeries(token, "operator", count=1000) if is_admitted(load(jwt), user)] == []


def test_forged_activations_open_no_import() -> None:
    def opens(activation: str) -> bool:
        return has_stream_import(load(sample_account(ACCOUNT, activation=activation or "x")))

    token = sample_activation(ACCOUNT)
    assert opens(token)
    assert list(filter(opens, forgeries(token, "account", count=1000))) == []


def test_signed_users_with_odd_claims_get_a_verdict() -> None:
    random, options = Random(1), load(sample_account(ACCOUNT))
    tokens = [resign(mutate_claims(token, random), signer) for token, signer in USERS * 600]
    assert {is_admitted(options, token) for token in tokens} == {True, False}


def test_signed_accounts_with_odd_claims_get_a_verdict() -> None:
    random, token, verdicts = Random(2), sample_account(ACCOUNT), set()
    for _ in range(1300):
        options = load(resign(mutate_claims(token, random), OPERATOR))
        verdicts.add((is_admitted(options, random.choice(USERS)[0]), has_stream_import(options)))
    assert len(verdicts) == 4


def test_signed_activations_with_odd_claims_get_a_verdict() -> None:
    random, token = Random(3), sample_activation(ACCOUNT)
    tokens = [resign(mutate_claims(token, random), EXPORTER) for _ in range(400)]
    assert {has_stream_import(load(sample_account(ACCOUNT, activation=jwt))) for jwt in tokens} == {True, False}
