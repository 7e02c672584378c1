"""Which tokens log in, and with which rights. No test contacts the issuer."""

import hmac
import json
import time
from itertools import product
from urllib.parse import unquote

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.connect_trace import redact_connect
from natsfleet.router.auth.directory import ConnectionType, ListenerKind, compile_directory
from natsfleet.router.auth.issuers.keys import KeySetError, parse_key_set
from natsfleet.router.auth.issuers.rules import encode_subject_token
from natsfleet.router.auth.issuers.tokens import ALGORITHMS
from natsfleet.router.auth.result import AuthContext, Authorized, AwaitKeys, Delegate, Rejected
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from tests.kit.config_files import options
from tests.kit.identity_provider import SigningKey, encode_part, encode_parts, key_set, shared_key, usual_claims
from tests.kit.jwts import Issuer

URL, OTHER_URL = "https://id.example.com", "https://other.example.com"
TILLS = '{ claims: { groups: tills }, account: SHOP, permissions: { publish: "orders.{{sub}}.>" } }'
NOW_S = int(time.time())
RSA, CURVE, STRANGER = shared_key("rsa"), shared_key("curve", "ES256"), shared_key("stranger")
KEYS = {URL: parse_key_set(key_set(RSA, CURVE).encode()), OTHER_URL: parse_key_set(key_set(STRANGER).encode())}


def build_directory(rules=TILLS, more="", *, rest="accounts { SHOP {}, OFFICE {} }"):
    other = f'{{ issuer: "{OTHER_URL}", audience: other, rules: [{{ account: "$G" }}] }}'
    issuer = f'{{ issuer: "{URL}", audience: nats, rules: [{rules}]\n{more} }}'
    return compile_directory(options(f"{rest}\nfleet {{ issuers: [{issuer}, {other}] }}"), synthetic_secret="A" * 8)


def log_in(token, directory=None, *, keys=KEYS, kind=ConnectionType.STANDARD, **connect):
    context = AuthContext(
        listener=ListenerKind.CLIENT,
        connection_type=kind,
        nonce=b"",
        remote_ip="127.0.0.1",
        now_ns=NOW_S * 10**9,
        issuer_keys=keys.__getitem__,
    )
    connect_options = ConnectOptions(auth_token=token, **connect)
    result = authenticate(connect_options=connect_options, context=context, directory=directory or build_directory())
    return result.on_failure if isinstance(result, AwaitKeys) else result


def sign(**claims):
    return CURVE.sign(usual_claims(URL, **claims))


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_each_algorithm_logs_in(algorithm):
    key = SigningKey("one", algorithm)
    token = jwt.encode(usual_claims(URL), key.private, algorithm, {"kid": "one"})
    result = log_in(token, keys={URL: parse_key_set(key_set(key).encode())})
    assert (result.account.name, result.identity.user, result.issuer) == ("SHOP", "till7", URL)
    assert result.permissions.publish.allow == ("orders.till7.>",)


RIGHT = [
    ({}, {}),
    ({"aud": ["billing", "nats"], "exp": NOW_S + 1.5}, {"typ": None}),
    ({"nbf": NOW_S + 59, "iat": NOW_S + 59, "exp": 10**30}, {"typ": "application/AT+JWT"}),
    ({"groups": "tills", "padding": "x" * 11_000}, {"kid": None}),
]
"""Changes of the claims and of the header with which a token still logs in."""

WRONG_CLAIMS = {
    "iss": [None, "", URL + "/", URL.upper(), URL.replace("https", "http"), URL + ".evil", OTHER_URL, [URL], {}, 1],
    "aud": [None, "", "NATS", "nats ", "billing", "billing nats", "other", [], ["billing"], [["nats"]], {"nats": 1}],
    "exp": [None, NOW_S, NOW_S - 1, 0, -1, -(10**30), str(NOW_S + 60), True, [NOW_S + 60], float("nan"), float("inf")],
    "nbf": [NOW_S + 61, 10**30, "0", False, []],
    "iat": [NOW_S + 61, "0"],
    "sub": [None, "", 7, ["till7"], "a\r\nb", "a\0", "\ud800", "a" * 513],
    "groups": [None, [], "*", ">", "till*", "tills.x", "tills ", "staff tills", ["Tills"], [["tills"]], {"tills": 1}],
    "padding": ["x" * 13_000],
}
WRONG_HEADERS = {
    "alg": [None, "", "none", "None", "HS256", "RS384", "PS256", "ES384", "ES256K", "EdDSA", "rs256", ["RS256"], {}],
    "kid": ["stranger", "../rsa", 1, ["rsa"], {}],
    "typ": ["logout+jwt", "dpop+jwt", 1],
    "crit": [["exp"], ["b64"], []],
}


def list_wrong_tokens(key, claims, header):
    right = key.sign(claims, **header)
    for name, values in WRONG_CLAIMS.items():
        yield from ((f"{name}={value!r:.40}", key.sign(claims | {name: value}, **header)) for value in values)
    for name, values in WRONG_HEADERS.items():
        yield from ((f"{name}={value!r}", key.sign(claims, **header | {name: value})) for value in values)
    forger = shared_key("forger", key.algorithm)
    yield "another key under its ID", forger.sign(claims, **{"kid": key.key_id} | header)
    yield "a key in the header", forger.sign(claims, **header | {"jwk": forger.jwk})
    yield "the key of another issuer", STRANGER.sign(claims, **header)
    yield "the ID of a key of another type", key.sign(claims, kid="rsa" if key is CURVE else "curve")
    yield "no algorithm and no signature", encode_parts({"alg": "none", "kid": key.key_id}, claims) + "."
    public = key.private.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    signed = encode_parts({"alg": "HS256", "kid": key.key_id}, claims)
    yield "the public key as a secret", f"{signed}.{encode_part(hmac.digest(public, signed.encode(), 'sha256'))}"
    first, body, signature = right.split(".")
    yield "other claims", f"{first}.{encode_parts(claims | {'sub': 'till8'})}.{signature}"
    for wrong in ("", signature[:-4], signature[::-1], encode_part(bytes(64)), signature + ".", signature + "é"):
        yield f"the signature {wrong:.10}", f"{first}.{body}.{wrong}"
    for wrong in ("", "!", encode_part(b"[]"), encode_part(b"null"), encode_part(b"[" * 5000)):
        yield f"the claims {wrong:.10}", f"{first}.{wrong}.{signature}"


@pytest.mark.parametrize(("key", "right"), list(product((RSA, CURVE), RIGHT)))
def test_no_wrong_token_logs_in(key, right):
    directory, claims, header = build_directory(), usual_claims(URL, **right[0]), right[1]
    assert isinstance(log_in(key.sign(claims, **header), directory), Authorized)
    for name, token in list_wrong_tokens(key, claims, header):
        for result in (log_in(token, directory), log_in("", directory, user="till7", password=token)):
            assert isinstance(result, Rejected), name
            assert result.err_text == "Authorization Violation", name
            assert " - the " in result.log_text or " - no rule" in result.log_text, name
            assert result.log_text.isprintable() and token[-30:] not in repr(result), name


def test_token_type_can_be_required():
    directory = build_directory(more='token_type: "at+jwt"')
    assert "type" in log_in(sign(), directory).log_text
    assert isinstance(log_in(CURVE.sign(usual_claims(URL), typ="application/at+jwt"), directory), Authorized)


@pytest.mark.parametrize("name", ["*", ">", "a.b", "a.>", ".", "a b", "a\tb", "a\r\n", "\0", "%2A", "$SYS", "é", "+/#"])
def test_claim_stays_one_literal_token(name):
    rule = '{ account: SHOP, permissions: { publish: "orders.{{name}}", subscribe: "{{name}}.>" } }'
    compiled = compile_permissions(log_in(sign(name=name), build_directory(rule)).permissions)
    assert compiled.can_publish(f"orders.{encode_subject_token(name)}".encode())
    assert not any(compiled.can_publish(each) for each in (b"orders.a", b"orders.a.b", b"orders.till7"))
    assert not any(compiled.can_subscribe(each) for each in (b"a", b"a.b", b"a.b.c", b"$SYS.x", b">"))


@given(st.text(min_size=1))
def test_encoding_can_be_undone(value):
    """Two values thus never share a token."""
    token = encode_subject_token(value)
    assert is_valid_literal_subject(token) and "." not in token and token.isascii() and token.isprintable()
    assert unquote(token) == value


@pytest.mark.parametrize("team", [None, "", [], ["", None], ["a", 1.5], {"a": 1}, True, 1.5, "\ud800", "\ud801"])
def test_unusable_claim_grants_nothing(team):
    allowing = build_directory('{ account: SHOP, permissions: { publish: "teams.{{team}}" } }')
    assert log_in(sign(team=team), allowing).permissions.publish.deny == (">",)
    denying = build_directory('{ account: SHOP, permissions: { publish: { deny: "teams.{{team}}" } } }')
    assert "names a claim that is missing" in log_in(sign(team=team), denying).log_text


def test_empty_entry_of_a_list_leaves_the_others():
    for kind in ("allow", "deny"):
        directory = build_directory(f'{{ account: SHOP, permissions: {{ publish: {{ {kind}: "t.{{{{team}}}}" }} }} }}')
        assert getattr(log_in(sign(team=["a", "", None]), directory).permissions.publish, kind) == ("t.a",)


@pytest.mark.parametrize("prefix", ["Bearer ", "\ufeff"])
def test_log_explains_text_before_a_token(prefix):
    assert "the token is not a signed JWT" in log_in(prefix + sign()).log_text


def test_lists_and_nested_claims_fill_templates():
    subjects = '["g.{{groups}}", "n.{{kubernetes.io/namespace}}.id-{{https:~1~1x~1id}}"]'
    directory = build_directory(f"{{ account: SHOP, permissions: {{ publish: {subjects} }} }}")
    claims = {"kubernetes.io": {"namespace": "shop"}, "https://x/id": 7}
    assert log_in(sign(**claims), directory).permissions.publish.allow == ("g.staff", "g.tills", "n.shop.id-7")
    directory = build_directory('{ account: SHOP, permissions: { publish: "{{groups}}.{{groups}}" } }')
    assert "exceeds limit: 4096" in log_in(sign(groups=list(range(65))), directory).log_text


def test_first_matching_rule_wins():
    directory = build_directory(
        """{ claims: { realm: { roles: [admin, owner] }, verified: true }, account: OFFICE }
           { allowed_connection_types: [MQTT], account: "$G" }
           { claims: { groups: tills }, account: SHOP }""",
        "user_claim: realm/name",
    )
    realm = {"roles": ["owner"], "name": "ann"}
    assert log_in(sign(realm=realm, verified=True), directory).account.name == "OFFICE"
    assert log_in(sign(realm=realm, verified=1), directory).account.name == "SHOP"
    assert log_in(sign(realm=realm), directory, kind=ConnectionType.MQTT).account.name == "$G"
    assert log_in(sign(realm=realm), directory).identity.user == "ann"


def test_default_permissions_apply_to_rule_without_any():
    directory = build_directory("{ account: SHOP }", rest="accounts { SHOP { default_permissions { publish: a } } }")
    assert log_in(sign(), directory).permissions.publish.allow == ("a",)


@pytest.mark.parametrize("rest", ["", "accounts { SYS { users: [{ user: s, password: s }] } }\nsystem_account: SYS"])
def test_issuers_alone_require_login(rest):
    directory = build_directory('{ account: "$G" }', rest=rest)
    assert directory.listeners[ListenerKind.CLIENT].auth_advertised
    assert isinstance(log_in("", directory), Rejected)
    assert isinstance(log_in(sign(), directory), Authorized)


def test_other_logins_work_beside_tokens():
    foreign = CURVE.sign(usual_claims("https://unknown.example.com"))
    users = f'accounts {{ SHOP {{ users: [{{ user: guest }}, {{ user: app, password: "{foreign}" }}] }} }}'
    directory = build_directory(rest=f"{users}\nno_auth_user: guest")
    assert log_in("", directory).identity.user == "guest"
    assert log_in("", directory, user="app", password=foreign).issuer == ""
    assert log_in("", directory, user="app", password=sign()).identity.user == "till7"
    assert isinstance(log_in(sign(aud="billing"), directory), Rejected)
    assert isinstance(log_in(foreign, directory), Rejected)

    callout = f"authorization {{ auth_callout {{ issuer: {Issuer('account').public}, auth_users: [app] }} }}"
    directory = build_directory(rest=f"{users}\n{callout}")
    assert isinstance(log_in(sign(), directory), Authorized)
    assert isinstance(log_in(sign(aud="billing"), directory), Rejected)
    assert isinstance(log_in(foreign, directory), Delegate)


def test_required_proxy_applies():
    directory = build_directory(rest="accounts { SHOP {} }\nauthorization { proxy_required: true }")
    assert isinstance(log_in(sign(), directory), Rejected)


def test_trace_hides_token_in_user_field():
    assert redact_connect(json.dumps({"user": sign()}).encode()) == '{"user": "[REDACTED]"}'


def test_unusable_keys_are_skipped():
    private = jwt.get_algorithm_by_name("ES256").to_jwk(CURVE.private, as_dict=True)
    unusable = [
        {"kty": "oct", "k": "c2VjcmV0", "kid": "shared"},
        SigningKey("short", "RS256", rsa_bits=1024).jwk,
        private,
        *(RSA.jwk | change for change in ({"use": "enc"}, {"key_ops": ["encrypt"]}, {"kid": [1]}, {"n": 1}, {"e": ""})),
        RSA.jwk | {"use": "x509-svid"},
        RSA.jwk | {"alg": "Ed25519"},
        *(RSA.jwk | {"alg": name} for name in ("RSA-OAEP", "HS256", "none", "ES256", ["RS256"])),
        *(CURVE.jwk | change for change in ({"alg": "ES384"}, {"x": CURVE.jwk["y"]}, {"crv": None}, {"kty": []})),
        {},
        None,
    ]
    with pytest.raises(KeySetError, match="no public signing key"):
        parse_key_set(json.dumps({"keys": unusable}).encode())
    assert len(parse_key_set(json.dumps({"keys": [*unusable, RSA.jwk]}).encode())) == 1


def find_account(directory, **claims):
    """Return the account of the login, or the text of its refusal."""
    result = log_in(sign(**claims), directory)
    return result.account.name if isinstance(result, Authorized) else result.log_text


@pytest.mark.parametrize("name", ["scope", "scp"])
def test_rule_matches_among_scopes(name):
    directory = build_directory(
        f"""{{ claims: {{ {name}: "audit read" }}, account: OFFICE }}
            {{ claims: {{ {name}: write }}, account: SHOP, permissions: {{ publish: "s.{{{{{name}}}}}" }} }}
            {{ account: "$G" }}"""
    )
    for scopes, account in (
        ("write", "SHOP"),
        ("openid write read", "SHOP"),
        (["read", "write"], "SHOP"),
        ("audit read", "OFFICE"),
        ("read write audit", "OFFICE"),
        ("openid write-draft", "$G"),
        ("read\twrite", "$G"),
        ("", "$G"),
    ):
        assert find_account(directory, **{name: scopes}) == account, scopes
    assert log_in(sign(**{name: "read  write"}), directory).permissions.publish.allow == ("s.read", "s.write")


def test_roles_may_be_the_keys_of_an_object():
    directory = build_directory()
    for granted in ({"17": "shop.example.com"}, ["17"], True):
        assert find_account(directory, groups={"staff": True, "tills": granted}) == "SHOP"
    for withheld in (False, None, {}, [], 0, "false"):
        assert "no rule" in find_account(directory, groups={"staff": True, "tills": withheld})


@pytest.mark.parametrize("marker", [{"_claim_names": {"groups": "src1"}}, {"hasgroups": True}, {"hasgroups": "true"}])
def test_claim_that_the_provider_left_out_skips_no_rule(marker):
    directory = build_directory(
        """{ claims: { sub: ann }, account: OFFICE }
           { claims: { groups: devices }, allowed_connection_types: [MQTT], account: OFFICE }
           { claims: { groups: contractors, tid: shop }, account: SHOP }
           { account: "$G" }"""
    )
    assert "has left the claim groups out" in find_account(directory, groups=None, tid="shop", **marker)
    assert find_account(directory, groups=None, tid="shop") == "$G", "a user may have no groups"
    assert find_account(directory, groups=None, tid="shop", sub="ann", **marker) == "OFFICE"
    assert find_account(directory, groups=None, tid="other", **marker) == "$G", "its groups would change nothing"


def test_access_token_of_cognito_needs_its_client_and_a_rule_for_it():
    access = {"aud": None, "token_use": "access", "client_id": "nats"}
    directory = build_directory("{ claims: { token_use: access }, account: SHOP }")
    assert find_account(directory, **access) == "SHOP"
    for change in ({"client_id": "billing"}, {"client_id": None}, {"aud": "billing"}, {"token_use": None}):
        assert "audience" in find_account(directory, **access | change)
    for_id_tokens = build_directory(f"{TILLS}, {{ claims: {{ token_use: access }}, account: OFFICE }}")
    assert "must test token_use or client_id" in find_account(for_id_tokens, **access)


@pytest.mark.parametrize(
    "members",
    [{"use": "jwt-svid", "alg": None}, {"d": None, "p": None, "x5c": [], "crv": ""}, {"use": None}, {"key_ops": []}],
)
def test_keys_as_providers_write_them(members):
    keys = parse_key_set(json.dumps({"keys": [RSA.jwk | members]}).encode())
    assert isinstance(log_in(RSA.sign(usual_claims(URL)), keys={URL: keys}), Authorized)


@pytest.mark.parametrize(("in_key", "in_token"), list(product(("EdDSA", "Ed25519"), repeat=2)))
def test_ed25519_has_two_names(in_key, in_token):
    key = shared_key("edwards", "EdDSA")
    keys = parse_key_set(json.dumps({"keys": [key.jwk | {"alg": in_key}]}).encode())
    assert isinstance(log_in(key.sign(usual_claims(URL), alg=in_token), keys={URL: keys}), Authorized)


@pytest.mark.parametrize("name", ["shop-cluster", "http://keycloak:8080/realms/shop"])
@pytest.mark.parametrize("source", ["keys_file: keys", 'keys_url: "https://id.example.com/keys"'])
def test_issuer_is_only_a_name_beside_its_keys(name, source):
    issuer = f'{{ issuer: "{name}", audience: nats, {source}, rules: [{{ account: "$G" }}] }}'
    directory = compile_directory(options(f"fleet {{ issuers: [{issuer}] }}"), synthetic_secret="A" * 8)
    assert log_in(CURVE.sign(usual_claims(name)), directory, keys={name: KEYS[URL]}).issuer == name


def test_user_in_the_account_of_a_callout_reads_no_logins():
    callout = f"auth_callout {{ issuer: {Issuer('account').public}, auth_users: [app] }}"
    directory = build_directory('{ account: "$G" }', rest=f"authorization {{ users: [{{ user: app }}], {callout} }}")
    assert not compile_permissions(log_in(sign(), directory).permissions).can_subscribe(b"$SYS.REQ.USER.AUTH")
