"""Nkeys, credentials files and JWTs. Mutated claims are signed again, so that they reach the rules for claims."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from natsfleet.resolver.claims_handler import ClaimsHandler, ClaimsResult
from natsfleet.resolver.store import ClaimsStore
from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.callout.response import SentRequest, decide_login
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import AuthDirectory, ConnectionType, ListenerKind
from natsfleet.router.auth.result import AuthContext, Authorized, Delegate
from natsfleet.router.leafnodes.credentials import (
    MalformedCredentialsError,
    Secret,
    build_credentials,
    parse_credentials,
)
from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.jwt.active_accounts import parse_account_jwt, summarize_account, take_parsed
from natsfleet.shared.config.jwt.pushed_accounts import with_changed_accounts
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.operators import OperatorOptions, ResolverDirectory
from natsfleet.shared.config.urls import LeafUrl
from natsfleet.shared.config.validation import validate_options
from natsfleet.shared.files.jwt_store import decode_jwt
from natsfleet.shared.identity import nkeys
from natsfleet.shared.identity.errors import ClaimsError, NkeyError
from natsfleet.shared.identity.jwt_validation import decode_unverified, extract_jwt, verify_jwt
from natsfleet.shared.identity.nkeys import KeyKind
from natsfleet.shared.identity.sealing import Sealer
from natsfleet.shared.wire.json_text import encode_json
from tests.fuzz.engine import admit, install, start_engine
from tests.fuzz.keys import JWT_HEADER, NOW_NS, NOW_S, Nkey, base64url, encode
from tests.fuzz.mutations import mutate_binary, mutate_json
from tests.fuzz.runner import Parser, as_text
from tests.kit.config_files import options as load_options
from tests.kit.jwt_samples import RESTRICTIONS
from tests.kit.jwts import UNLIMITED_ACCOUNT, UNLIMITED_USER

OPERATOR, SERVER, USER = Nkey(KeyKind.OPERATOR, "operator"), Nkey(KeyKind.SERVER, "server"), Nkey(KeyKind.USER, "user")
ACCOUNT, EXPORTER, SCOPED = (Nkey(KeyKind.ACCOUNT, name) for name in ("account", "exporter", "scoped"))
CURVE: Final = Nkey(KeyKind.CURVE, "curve")
PERIOD: Final = {"nbf": NOW_S - 100, "exp": NOW_S + 100}
CONTEXT: Final = AuthContext(
    listener=ListenerKind.CLIENT,
    connection_type=ConnectionType.STANDARD,
    nonce=b"n",
    remote_ip="127.0.0.1",
    now_ns=NOW_NS,
)
SIGNATURE: Final = USER.sign(CONTEXT.nonce)

OPERATOR_CLAIMS: Final = OPERATOR.claims(
    OPERATOR,
    {
        "type": "operator",
        "signing_keys": [OPERATOR.public],
        "system_account": EXPORTER.public,
        "account_server_url": "nats://127.0.0.1:1",
        "operator_service_urls": ["nats://127.0.0.1:1"],
        "assert_server_version": "2.10.0",
        "strict_signing_key_usage": True,
    },
    name="O",
    **PERIOD,
)
ACTIVATION_CLAIMS: Final = EXPORTER.claims(
    ACCOUNT, {"type": "activation", "subject": "e.*", "kind": "stream", "issuer_account": EXPORTER.public}, **PERIOD
)
USER_CLAIMS: Final = ACCOUNT.claims(
    USER, {"type": "user", **UNLIMITED_USER, **RESTRICTIONS, "bearer_token": False}, aud="APP", name="bob", **PERIOD
)
SCOPED_USER_CLAIMS: Final = SCOPED.claims(
    USER, {"type": "user", "issuer_account": ACCOUNT.public, "tags": ["team:red", "team:blue"]}, name="bob"
)
SCOPED_USER: Final = SCOPED.token(SCOPED_USER_CLAIMS)


def version_1(claims: bytes) -> bytes:
    payload = json.loads(claims)
    return encode({"type": payload["nats"].pop("type"), **payload})


def account_claims(account: Nkey, **nats: object) -> bytes:
    return OPERATOR.claims(account, {"type": "account", "limits": UNLIMITED_ACCOUNT, **nats}, name="A", **PERIOD)


def importer_claims(activation: bytes) -> bytes:
    stream = {"type": "stream", "subject": "e.*", "local_subject": "i.$1", "token": EXPORTER.token(activation)}
    others = ({"type": "service", "subject": "ask.*", "share": True}, {"type": "stream", "subject": "p.>", "to": "x"})
    return account_claims(ACCOUNT, imports=[{"account": EXPORTER.public, **block} for block in (stream, *others)])


EXPORTER_CLAIMS: Final = account_claims(
    EXPORTER,
    exports=[
        {"type": "stream", "subject": "e.*", "token_req": True, "revocations": {"*": 1}},
        {"type": "stream", "subject": "p.>", "info_url": "https://example.com", "description": "d"},
        {"type": "stream", "subject": "s.*", "account_token_position": 2},
        {
            "type": "service",
            "subject": "ask.*",
            "response_type": "Singleton",
            "response_threshold": 1000,
            "allow_trace": True,
            "service_latency": {"sampling": 50, "results": "latency"},
        },
    ],
)
TEMPLATE: Final = RESTRICTIONS | {
    "pub": {"allow": ["{{tag(team)}}.{{name()}}"], "deny": ["{{account-tag(a)}}"]},
    "subs": 9,
}
SCOPE_CLAIMS: Final = account_claims(
    ACCOUNT,
    signing_keys=[EXPORTER.public, {"kind": "user_scope", "key": SCOPED.public, "template": TEMPLATE}],
    tags=["a:b"],
)
IMPORTER_CLAIMS: Final = importer_claims(ACTIVATION_CLAIMS)
ACCOUNT_CLAIMS: Final = (
    EXPORTER_CLAIMS,
    IMPORTER_CLAIMS,
    SCOPE_CLAIMS,
    version_1(IMPORTER_CLAIMS),
    account_claims(
        ACCOUNT,
        revocations={"*": NOW_S - 1000},
        default_permissions={"pub": {"deny": ["no"]}, "resp": {"max": 1, "ttl": 5}},
        mappings={"m.*": [{"subject": "n.{{partition(3,1)}}.$1", "weight": 60, "cluster": "C"}]},
        trace={"dest": "traces", "sampling": 5},
        authorization={"auth_users": [USER.public], "allowed_accounts": ["*"], "xkey": CURVE.public},
        cluster_traffic="owner",
    ),
    account_claims(ACCOUNT, limits={"conn": 1, "mem_storage": 9, "disk_storage": -1, "streams": 1, "consumer": 2}),
    account_claims(ACCOUNT, limits={"subs": 5, "tiered_limits": {"R1": {"disk_storage": 9, "max_ack_pending": 1}}}),
)
TRUST: Final = Options(operators=OperatorOptions(bare_keys=(OPERATOR.public,), resolver="MEMORY"))
LOADED: Final = {EXPORTER.public: OPERATOR.token(EXPORTER_CLAIMS), ACCOUNT.public: OPERATOR.token(IMPORTER_CLAIMS)}


def log_in(directory: AuthDirectory, token: str) -> Authorized | None:
    result = authenticate(
        connect_options=ConnectOptions(jwt=token, sig=SIGNATURE), context=CONTEXT, directory=directory
    )
    return result if isinstance(result, Authorized) else None


def admit_user(authorized: Authorized) -> None:
    admit(start_engine(TRUST), authorized.permissions, authorized.limits)


def parse_account(claims: bytes) -> AccountOptions:
    token = OPERATOR.token(claims)
    summarize_account.__wrapped__(token)
    return parse_account_jwt(token)


def activate(account: AccountOptions) -> None:
    """Load the account beside one that it imports from or exports to, and log in to it."""
    assert account.claims is not None
    directory = install(with_changed_accounts(TRUST, LOADED | {account.name: account.claims.jwt})).directory
    encode_json(decode_unverified(account.claims.jwt))
    take_parsed([account.claims.jwt])
    if (authorized := log_in(directory, SCOPED_USER)) is not None:
        admit_user(authorized)


def load_operator(claims: bytes) -> Options:
    preload = f'resolver_preload {{ {EXPORTER.public}: "{LOADED[EXPORTER.public]}" }}'
    options = load_options(f'operator: "{OPERATOR.token(claims)}"\nresolver: MEMORY\n{preload}')
    validate_options(options)
    return options


def parse_token(data: bytes) -> object:
    token = decode_jwt(data)
    summarize_account.__wrapped__(token)
    return verify_jwt(extract_jwt(token), "account")


def sign_nonce(secret: Secret) -> None:
    try:
        build_credentials(LeafUrl(host="hub", port=1), secret, nonce="n")
    except NkeyError:
        return  # The handshake fails with this message.


def parse_nkey(data: bytes) -> str:
    text = as_text(data)
    nkeys.decode_signature(text)
    nkeys.verify(text, message=b"", signature=bytes(64))
    return nkeys.public_key(text) if text.startswith("S") else nkeys.encode_public(nkeys.decode_public(text))


def encode_nkey(body: bytes) -> bytes:
    """Add a valid checksum, so that changed prefixes and keys get past it."""
    return nkeys._encode(body).encode()


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    claims = partial(Parser, mutate=mutate_json, gate_cases=150)
    account = partial(claims, errors=(ClaimsError,), use=activate)
    yield claims(
        name="operator_jwt", seeds=[OPERATOR_CLAIMS], parse=load_operator, errors=(ConfigError,), use=install, weight=2
    )
    yield account(name="account_jwt", seeds=ACCOUNT_CLAIMS, parse=parse_account, gate_cases=500, weight=12)
    yield account(
        name="activation_jwt",
        seeds=[ACTIVATION_CLAIMS],
        parse=lambda data: parse_account(importer_claims(data)),
        weight=2,
    )
    directory = install(with_changed_accounts(TRUST, {ACCOUNT.public: OPERATOR.token(SCOPE_CLAIMS)})).directory
    user = partial(claims, use=admit_user, weight=3)
    yield user(
        name="user_jwt",
        seeds=[USER_CLAIMS, version_1(USER_CLAIMS)],
        parse=lambda data: log_in(directory, ACCOUNT.token(data)),
    )
    yield user(
        name="scoped_user_jwt", seeds=[SCOPED_USER_CLAIMS], parse=lambda data: log_in(directory, SCOPED.token(data))
    )
    yield from _callout_parsers()
    yield _delete_request_parser()
    token = OPERATOR.token(account_claims(ACCOUNT))
    decorated = f"-----BEGIN NATS ACCOUNT JWT-----\n{token}\n------END NATS ACCOUNT JWT------\n"
    yield Parser(name="jwt_text", seeds=[token.encode(), decorated.encode()], parse=parse_token, errors=(ClaimsError,))

    def parse_header(header: bytes) -> object:
        signed = f"{base64url(header)}.{token.split('.')[1]}"
        return verify_jwt(f"{signed}.{OPERATOR.sign(signed.encode())}", "account")

    headers = [JWT_HEADER, JWT_HEADER[:-1] + b',"kid":"k","b64":true,"crit":["b64"]}']
    yield claims(name="jwt_header", seeds=headers, parse=parse_header, errors=(ClaimsError,))
    yield Parser(
        name="credentials_file",
        seeds=[f"{decorated}\n-----BEGIN USER NKEY SEED-----\n{USER.seed}\n------END USER NKEY SEED------\n".encode()],
        parse=partial(parse_credentials, path="user.creds"),
        errors=(MalformedCredentialsError,),
        use=sign_nonce,
    )
    texts = [text.encode() for key in (USER, CURVE) for text in (key.public, key.seed)]
    yield Parser(name="nkey_text", seeds=[*texts, SIGNATURE.encode()], parse=parse_nkey, errors=(NkeyError,))
    yield Parser(
        name="nkey_bytes",
        seeds=[nkeys._decode(text.decode(), chars=len(text), label="") for text in texts],
        parse=lambda body: parse_nkey(encode_nkey(body)),
        errors=(NkeyError,),
        mutate=mutate_binary,
    )


def _callout_parsers() -> Iterator[Parser[Any]]:
    config = f"""
        accounts {{ APP {{}}, AUTH {{ users: [{{user: service, password: p}}] }} }}
        authorization {{ auth_callout {{ issuer: {ACCOUNT.public}, account: AUTH, auth_users: [service] }} }}"""
    directory = install(load_options(config)).directory
    login = authenticate(connect_options=ConnectOptions(), context=CONTEXT, directory=directory)
    assert isinstance(login, Delegate)
    sealer = Sealer(seed=CURVE.seed, peer=CURVE.public)
    request = SentRequest(login=login, user_nkey=USER.public, server_id=SERVER.public, sealer=sealer)

    def response_claims(**nats: object) -> bytes:
        return ACCOUNT.claims(USER, {"type": "authorization_response", **nats}, aud=SERVER.public, **PERIOD)

    def decide(reply: bytes) -> Authorized | None:
        result = decide_login(reply, request, directory=directory, now_ns=NOW_NS)
        return result if isinstance(result, Authorized) else None

    def respond(claims: bytes) -> Authorized | None:
        return decide(ACCOUNT.token(claims).encode())

    granted = response_claims(jwt=ACCOUNT.token(USER_CLAIMS))
    callout = partial(Parser, use=admit_user, gate_cases=150)
    yield callout(
        name="callout_response",
        seeds=[granted, response_claims(error="no", issuer_account=ACCOUNT.public)],
        parse=respond,
    )
    yield callout(
        name="callout_user",
        seeds=[USER_CLAIMS],
        parse=lambda data: respond(response_claims(jwt=ACCOUNT.token(data))),
        weight=2,
    )
    sealed = sealer.seal(ACCOUNT.token(granted).encode(), nonce=bytes(24))

    def check_seal(reply: bytes) -> None:
        assert (decide(reply) is not None) == (reply == sealed), "only the unchanged reply may admit the user"

    yield callout(name="callout_sealed", seeds=[sealed], parse=bytes, use=check_seal, mutate=mutate_binary)


def _delete_request_parser() -> Parser[ClaimsResult]:
    os.mkdir("jwts")
    directory = ResolverDirectory(path="jwts", may_delete=True)
    operators = OperatorOptions(trusted_keys=(OPERATOR.public,), directory=directory)
    handler = ClaimsHandler(ClaimsStore(directory), operators, system_account="", server=dict, is_active=lambda _: True)
    return Parser(
        name="account_deletion",
        seeds=[OPERATOR.claims(OPERATOR, {"accounts": [ACCOUNT.public]})],
        parse=lambda data: handler.delete(OPERATOR.token(data)),
        use=handler.encode_response,
        gate_cases=150,
    )
