"""Authentication results, -ERR messages and log messages. Each case was first run against nats-server."""

from __future__ import annotations

import base64
from typing import Any

import bcrypt
import pytest

from natsfleet.router.auth.authenticate import authenticate, authenticate_without_connect, check_connection_limit
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import AuthDirectory, ConnectionType, ListenerKind, compile_directory
from natsfleet.router.auth.result import AuthContext, Authorized, AuthResult, CheckPassword, Rejected
from natsfleet.shared.config.options.accounts import AccountLimits, AccountOptions
from natsfleet.shared.config.options.authorization import AuthorizationOptions, ProxiesOptions, UserOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.identity import nkeys
from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.distinguished_names import parse_name
from natsfleet.shared.identity.nkeys import KeyKind
from natsfleet.shared.identity.passwords import matches_bcrypt
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission
from natsfleet.shared.wire.close_reasons import CloseReason

SEED = nkeys.generate(KeyKind.USER, entropy=bytes(range(32)))
NKEY = nkeys.public_key(SEED)
OTHER_PROXY = nkeys.public_key(nkeys.generate(KeyKind.ACCOUNT, entropy=bytes(range(1, 33))))
NONCE = b"sJhy2Ohtc3T10-0"
HASH = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()
MAPPING = TlsOptions(verify=True, verify_and_map=True)
CAROL = PeerCertificate(
    name=parse_name("O=zeta,CN=carol"),
    subject="CN=carol,O=zeta",
    mapped_subject="CN=carol,O=zeta",
    subject_with_domain="CN=carol,O=zeta",
)


def make_directory(**options: Any) -> AuthDirectory:
    return compile_directory(Options(**options), synthetic_secret="a1B2c3D4")


def with_users(*users: UserOptions, **options: Any) -> AuthDirectory:
    return make_directory(authorization=AuthorizationOptions(users=users), **options)


def make_context(listener: ListenerKind = ListenerKind.CLIENT, **fields: Any) -> AuthContext:
    kind = ConnectionType.STANDARD if listener is ListenerKind.CLIENT else ConnectionType.WEBSOCKET
    return AuthContext(
        **({"listener": listener, "connection_type": kind, "nonce": NONCE, "remote_ip": "127.0.0.1"} | fields)
    )


def connect(
    directory: AuthDirectory,
    *,
    listener: ListenerKind = ListenerKind.CLIENT,
    certificate: Any = None,
    **connect_fields: Any,
) -> AuthResult:
    return authenticate(
        connect_options=ConnectOptions(**connect_fields),
        context=make_context(listener, certificate=certificate, tls=certificate is not None),
        directory=directory,
    )


def assert_authorized(result: AuthResult) -> Authorized:
    assert isinstance(result, Authorized), result
    return result


def assert_rejected(result: AuthResult) -> Rejected:
    assert isinstance(result, Rejected), result
    return result


def sign_nonce(message: bytes = NONCE) -> str:
    return base64.urlsafe_b64encode(nkeys.sign(SEED, message)).rstrip(b"=").decode()


# No authentication.


@pytest.mark.parametrize(
    ("connect_fields", "user_id", "label"),
    [
        ({}, "", ""),
        ({"user": "a", "password": "b"}, "a", "user:a"),
        ({"auth_token": "t"}, "[REDACTED]", "token"),
        ({"nkey": "K", "user": "a"}, "K", "nkey:K"),
        ({"jwt": "j"}, "", ""),
    ],
)
def test_credentials_are_reported_but_unchecked_without_auth(
    connect_fields: dict[str, Any], user_id: str, label: str
) -> None:
    result = assert_authorized(connect(make_directory(), **connect_fields))
    assert (result.account.name, result.permissions) == ("$G", None)
    assert (result.identity.user_id, result.identity.label) == (user_id, label)
    assert (
        assert_authorized(authenticate_without_connect(context=make_context(), directory=make_directory())).account.name
        == "$G"
    )


def test_account_option_is_rejected() -> None:
    for connect_fields in ({"account": "X"}, {"new_account": True}):
        result = assert_rejected(connect(make_directory(), user="a", **connect_fields))
        assert result.err_text == "Authorization Violation"
        assert result.log_text == 'authentication error - User "a"'


def test_invalid_options_are_checked_after_credentials() -> None:
    directory = with_users(UserOptions(user="a", password="a"))
    protocol = assert_rejected(connect(directory, user="a", password="a", protocol=3))
    assert (protocol.err_text, protocol.close_reason) == (
        "invalid client protocol",
        CloseReason.BAD_CLIENT_PROTOCOL_VERSION,
    )
    assert (
        assert_rejected(connect(directory, user="a", password="a", protocol=-1)).err_text == "invalid client protocol"
    )
    assert assert_rejected(connect(directory, user="a", password="x", protocol=3)).err_text == "Authorization Violation"
    headers = assert_rejected(connect(directory, user="a", password="a", no_responders=True))
    assert headers.err_text == "no responders requires headers support"
    assert headers.close_reason is CloseReason.NO_RESPONDERS_REQUIRES_HEADERS


def test_no_responders_requires_server_header_support() -> None:
    connect_fields = {"no_responders": True, "headers": True}
    assert_authorized(connect(make_directory(), **connect_fields))
    assert (
        assert_rejected(connect(make_directory(no_header_support=True), **connect_fields)).err_text
        == "no responders requires headers support"
    )


# Single user or token.


def test_single_user_requires_name_and_password() -> None:
    directory = make_directory(authorization=AuthorizationOptions(user="a", password="b"))
    assert assert_authorized(connect(directory, user="a", password="b")).identity.user_id == "a"
    for connect_fields in (
        {"user": "a"},
        {"user": "a", "password": "x"},
        {"user": "x", "password": "b"},
        {"auth_token": "b"},
        {},
    ):
        assert assert_rejected(connect(directory, **connect_fields)).close_reason is CloseReason.AUTHENTICATION_FAILURE


def test_token_is_only_accepted_in_auth_token() -> None:
    directory = make_directory(authorization=AuthorizationOptions(token="tok"))
    assert assert_authorized(connect(directory, auth_token="tok")).identity.user_id == "[REDACTED]"
    assert assert_authorized(connect(directory, auth_token="tok", user="x")).identity.user_id == "x"
    assert assert_rejected(connect(directory, user="tok")).log_text == 'authentication error - User "tok"'
    assert assert_rejected(connect(directory, password="tok")).log_text == "authentication error"
    assert assert_rejected(connect(directory, auth_token="no")).log_text == 'authentication error - Token "[REDACTED]"'


@pytest.mark.parametrize(
    ("block", "connect_fields"),
    [
        (AuthorizationOptions(user="a", password=HASH), {"user": "a", "password": "secret"}),
        (AuthorizationOptions(token=HASH), {"auth_token": "secret"}),
        (AuthorizationOptions(users=(UserOptions(user="a", password=HASH),)), {"user": "a", "password": "secret"}),
    ],
)
def test_bcrypt_check_is_deferred(block: AuthorizationOptions, connect_fields: dict[str, str]) -> None:
    result = connect(make_directory(authorization=block), **connect_fields)
    assert isinstance(result, CheckPassword)
    assert matches_bcrypt(stored=result.hash, provided=result.password)
    assert isinstance(result.on_success, Authorized)
    assert result.on_failure.err_text == "Authorization Violation"
    assert "secret" not in repr(result) and HASH not in repr(result)


def test_bcrypt_match_still_rejects_invalid_protocol() -> None:
    result = connect(make_directory(authorization=AuthorizationOptions(token=HASH)), auth_token="secret", protocol=9)
    assert isinstance(result, CheckPassword)
    assert isinstance(result.on_success, Rejected) and result.on_success.err_text == "invalid client protocol"


# User lists.


def test_user_gets_account_permissions_and_tightest_limits() -> None:
    permissions = Permissions(publish=SubjectPermission(deny=("x",)))
    account = AccountOptions(
        name="A",
        users=(UserOptions(user="a", password="a", permissions=permissions),),
        limits=AccountLimits(max_payload_bytes=10, max_subscriptions=9),
    )
    result = assert_authorized(
        connect(make_directory(accounts=(account,), max_subscriptions=5), user="a", password="a")
    )
    assert result.account.name == "A"
    assert result.permissions == permissions
    assert (result.limits.max_payload_bytes, result.limits.max_subscriptions) == (10, 5)
    unlimited = assert_authorized(connect(make_directory()))
    assert (unlimited.limits.max_payload_bytes, unlimited.limits.max_subscriptions) == (1_048_576, -1)


def test_wrong_name_password_or_connection_type_is_rejected() -> None:
    directory = with_users(
        UserOptions(user="a", password="a"),
        UserOptions(user="w", password="w", connection_types=("WEBSOCKET",)),
        UserOptions(user="open"),
    )
    assert_authorized(connect(directory, user="a", password="a"))
    assert_authorized(connect(directory, user="open"))
    for connect_fields, log_suffix in (
        ({"user": "a", "password": "x"}, ' - User "a"'),
        ({"user": "z"}, ' - User "z"'),
        ({"user": "w", "password": "w"}, ' - User "w"'),
        ({"user": "open", "password": "x"}, ' - User "open"'),
        ({"user": 'q"\n'}, ' - User "q\\"\\n"'),
        ({"auth_token": "t"}, ' - Token "[REDACTED]"'),
        ({"nkey": NKEY}, f' - Nkey "{NKEY}"'),
        ({}, ""),
    ):
        result = assert_rejected(connect(directory, **connect_fields))
        assert result.err_text == "Authorization Violation"
        assert result.log_text == "authentication error" + log_suffix


def test_skipping_connect_requires_no_auth_user() -> None:
    closed = with_users(UserOptions(user="a", password="a"))
    result = assert_rejected(authenticate_without_connect(context=make_context(), directory=closed))
    assert (result.err_text, result.log_text) == ("Authorization Violation", "authentication error")
    opened = with_users(UserOptions(user="a", password="a"), no_auth_user="a")
    assert (
        assert_authorized(authenticate_without_connect(context=make_context(), directory=opened)).identity.user_id
        == "a"
    )


def test_no_auth_user_applies_only_without_credentials() -> None:
    directory = with_users(UserOptions(user="a", password=HASH), UserOptions(user="b", password="b"), no_auth_user="a")
    assert assert_authorized(connect(directory)).identity.label == "user:a"
    assert assert_authorized(connect(directory, nkey="x")).identity.user_id == "x"
    for connect_fields in ({"password": "x"}, {"auth_token": "x"}, {"user": "b"}, {"user": "b", "password": "x"}):
        assert_rejected(connect(directory, **connect_fields))


def test_no_auth_user_respects_connection_types() -> None:
    user = UserOptions(user="a", password="a", connection_types=("WEBSOCKET",))
    directory = with_users(user, no_auth_user="a", websocket=WebsocketOptions(port=1, no_tls=True))
    assert assert_rejected(connect(directory)).log_text == 'authentication error - User "a"'
    assert (
        assert_rejected(authenticate_without_connect(context=make_context(), directory=directory)).log_text
        == "authentication error"
    )
    assert_authorized(connect(directory, listener=ListenerKind.WEBSOCKET))
    assert_authorized(authenticate_without_connect(context=make_context(ListenerKind.WEBSOCKET), directory=directory))


def test_each_listener_has_its_own_no_auth_user() -> None:
    directory = with_users(
        UserOptions(user="a"), UserOptions(user="b"), no_auth_user="b", websocket=WebsocketOptions(no_auth_user="a")
    )
    assert assert_authorized(connect(directory)).identity.user_id == "b"
    assert assert_authorized(connect(directory, listener=ListenerKind.WEBSOCKET)).identity.user_id == "a"


def test_synthetic_user_binds_to_global_account() -> None:
    directory = make_directory(accounts=(AccountOptions(name="$SYS", users=(UserOptions(user="s"),)),))
    anonymous = assert_authorized(connect(directory))
    assert (anonymous.account.name, anonymous.identity.user_id) == ("$G", "nats-a1B2c3D4")
    system = assert_authorized(connect(directory, user="s"))
    assert system.account.is_system
    assert_rejected(connect(directory, user="other"))


def test_a_websocket_override_replaces_the_single_user() -> None:
    directory = make_directory(
        authorization=AuthorizationOptions(user="m", password="m"), websocket=WebsocketOptions(user="w", password="w")
    )
    assert_authorized(connect(directory, user="m", password="m"))
    assert_rejected(connect(directory, user="w", password="w"))
    assert_rejected(connect(directory, listener=ListenerKind.WEBSOCKET, user="m", password="m"))
    assert_authorized(connect(directory, listener=ListenerKind.WEBSOCKET, user="w", password="w"))


# Nkeys.


def test_nkey_requires_nonce_signature() -> None:
    directory = with_users(UserOptions(nkey=NKEY), UserOptions(user="a", password="a"))
    result = assert_authorized(connect(directory, nkey=NKEY, sig=sign_nonce()))
    assert (result.identity.user_id, result.identity.label) == (NKEY, f"nkey:{NKEY}")
    assert_authorized(connect(directory, user="a", password="a"))
    for sig, debug in (
        ("", "Signature missing"),
        ("***", "Signature not valid base64"),
        (sign_nonce(b"other"), "Signature not verified"),
        ("AAAA", "Signature not verified"),
    ):
        rejection = assert_rejected(connect(directory, nkey=NKEY, sig=sig))
        assert rejection.debug_texts == (debug,)
        assert rejection.log_text == f'authentication error - Nkey "{NKEY}"'


def test_failed_nkey_does_not_fall_back_to_password() -> None:
    directory = with_users(UserOptions(nkey=NKEY), UserOptions(user="a", password="a"))
    assert (
        assert_rejected(connect(directory, nkey="UFOO", user="a", password="a")).log_text
        == 'authentication error - Nkey "UFOO"'
    )
    assert_rejected(connect(directory, nkey=NKEY, sig="x", user="a", password="a"))


def test_nkey_is_rejected_without_nonce() -> None:
    directory = with_users(UserOptions(nkey=NKEY))
    result = authenticate(
        connect_options=ConnectOptions(nkey=NKEY, sig=sign_nonce(b"")),
        context=make_context(nonce=b""),
        directory=directory,
    )
    assert assert_rejected(result).debug_texts == ("Signature not verified",)


def test_nkey_no_auth_user_requires_connect_but_no_signature() -> None:
    directory = with_users(UserOptions(nkey=NKEY), UserOptions(user="b", password="b"), no_auth_user=NKEY)
    for connect_fields in ({}, {"nkey": NKEY}, {"nkey": NKEY, "sig": "zz"}):
        assert assert_authorized(connect(directory, **connect_fields)).identity.user_id == NKEY
    assert_rejected(authenticate_without_connect(context=make_context(), directory=directory))


def test_nkey_respects_connection_types() -> None:
    directory = with_users(UserOptions(nkey=NKEY, connection_types=("MQTT",)))
    assert_rejected(connect(directory, nkey=NKEY, sig=sign_nonce()))


# Certificate mapping.


def test_certificate_names_are_tried_in_order() -> None:
    names = ("m2@x.y", "d.x", "spiffe://h/p", "CN=bob,DC=x", "CN=bob")
    certificate = PeerCertificate(
        emails=("m@x.y", "m2@x.y"),
        dns_names=("d.x",),
        uris=("spiffe://h/p",),
        subject="CN=bob",
        mapped_subject="CN=bob",
        subject_with_domain="CN=bob,DC=x",
    )
    for index, name in enumerate(names):
        directory = with_users(*(UserOptions(user=user) for user in names[index:]), tls=MAPPING)
        assert assert_authorized(connect(directory, certificate=certificate)).identity.user_id == name


def test_exact_dn_match_beats_reordered_match() -> None:
    reordered, exact = UserOptions(user="CN=carol, O=zeta"), UserOptions(user="o=zeta,cn=carol")
    both = with_users(reordered, exact, tls=MAPPING)
    assert assert_authorized(connect(both, certificate=CAROL)).identity.user_id == "o=zeta,cn=carol"
    one = with_users(reordered, tls=MAPPING)
    assert assert_authorized(connect(one, certificate=CAROL)).identity.user_id == "CN=carol, O=zeta"


def test_mapped_user_respects_connection_types() -> None:
    for name in ("CN=carol,O=zeta", "CN=carol, O=zeta"):
        assert_rejected(
            connect(with_users(UserOptions(user=name, connection_types=("MQTT",)), tls=MAPPING), certificate=CAROL)
        )


def test_mapping_ignores_connect_user_with_warning() -> None:
    directory = with_users(UserOptions(user="CN=carol,O=zeta"), UserOptions(user="pw", password="p"), tls=MAPPING)
    warning = 'User "pw" found in connect proto, but user required from cert'
    result = assert_authorized(connect(directory, certificate=CAROL, user="pw"))
    assert (result.identity.user_id, result.warning) == ("CN=carol,O=zeta", warning)
    with_password = assert_rejected(connect(directory, certificate=CAROL, user="pw", password="p"))
    assert with_password.warning == warning
    assert with_password.log_text == 'authentication error - User "CN=carol,O=zeta"'
    assert assert_authorized(connect(directory, certificate=CAROL)).warning == ""


def test_mapped_user_still_requires_bcrypt_password() -> None:
    directory = with_users(UserOptions(user="CN=carol,O=zeta", password=HASH), tls=MAPPING)
    result = connect(directory, certificate=CAROL, user="x", password="secret")
    assert isinstance(result, CheckPassword)
    assert result.on_success.warning == result.on_failure.warning != ""


def test_unmapped_certificate_is_rejected() -> None:
    directory = with_users(UserOptions(user="a", password="a"), tls=MAPPING)
    result = assert_rejected(connect(directory, certificate=CAROL, user="a", password="a"))
    assert result.log_text == 'authentication error - User "a"'
    assert result.debug_texts == ('User in cert ["CN=carol,O=zeta"], not found',)
    for certificate, tls, debug in (
        (None, False, "User required in cert, no TLS connection state"),
        (None, True, "User required in cert, no peer certificates found"),
        (PeerCertificate(), True, "User required in cert, none found"),
    ):
        result = assert_rejected(
            authenticate(
                connect_options=ConnectOptions(),
                context=make_context(certificate=certificate, tls=tls),
                directory=directory,
            )
        )
        assert result.debug_texts == (debug,)


def test_passwordless_mappable_user_requires_certificate() -> None:
    directory = with_users(
        UserOptions(user="a"),
        UserOptions(user="b", connection_types=("STANDARD",)),
        UserOptions(user="d", connection_types=("STANDARD", "WEBSOCKET")),
        websocket=WebsocketOptions(port=1, tls=MAPPING),
    )
    for user in ("a", "d"):
        assert assert_rejected(connect(directory, user=user)).debug_texts == (
            f'User "{user}" requires a client certificate',
        )
    assert_authorized(connect(directory, user="b"))


def test_no_auth_user_needs_no_certificate_on_unmapped_listener() -> None:
    directory = with_users(
        UserOptions(user="a"),
        UserOptions(user="d"),
        tls=MAPPING,
        no_auth_user="a",
        websocket=WebsocketOptions(port=1, no_tls=True),
    )
    for connect_fields in ({}, {"user": "a"}):
        assert_authorized(connect(directory, listener=ListenerKind.WEBSOCKET, **connect_fields))
    assert_rejected(connect(directory, listener=ListenerKind.WEBSOCKET, user="d"))
    assert_rejected(connect(directory, certificate=CAROL))


# Trusted proxies.


def test_proxy_required_is_checked_before_credentials() -> None:
    directory = with_users(
        UserOptions(user="a", password="p", proxy_required=True),
        UserOptions(nkey=NKEY, proxy_required=True),
        UserOptions(user="b", password="b", proxy_required=True, connection_types=("MQTT",)),
    )
    for connect_fields in ({"user": "a", "password": "p"}, {"user": "a", "password": "x"}, {"nkey": NKEY, "sig": "x"}):
        result = assert_rejected(connect(directory, **connect_fields))
        assert result.close_reason is CloseReason.PROXY_REQUIRED
        assert (result.err_text, result.debug_texts) == ("Authorization Violation", ("proxy connection required",))
    for connect_fields in ({"user": "b", "password": "b"}, {"user": "zzz"}):
        assert assert_rejected(connect(directory, **connect_fields)).close_reason is CloseReason.AUTHENTICATION_FAILURE


def test_block_level_proxy_required_exempts_listed_users() -> None:
    for block in (
        AuthorizationOptions(user="a", password="p", proxy_required=True),
        AuthorizationOptions(token="t", proxy_required=True),
        AuthorizationOptions(users=(UserOptions(user="a"),), proxy_required=True),
    ):
        assert assert_rejected(connect(make_directory(authorization=block))).close_reason is CloseReason.PROXY_REQUIRED
    named = make_directory(authorization=AuthorizationOptions(users=(UserOptions(user="a"),), proxy_required=True))
    assert_authorized(connect(named, user="a"))


def connect_via_proxy(
    directory: AuthDirectory, *, by: str = SEED, nonce: bytes = NONCE, **connect_fields: Any
) -> AuthResult:
    signature = base64.urlsafe_b64encode(nkeys.sign(by, nonce)).rstrip(b"=").decode()
    return authenticate(
        connect_options=ConnectOptions(proxy_sig=signature, **connect_fields),
        context=make_context(nonce=nonce),
        directory=directory,
    )


def test_trusted_signature_satisfies_proxy_required() -> None:
    users = AuthorizationOptions(users=(UserOptions(user="a", password="p", proxy_required=True),))
    directory = make_directory(authorization=users, proxies=ProxiesOptions(trusted=(OTHER_PROXY, NKEY)))
    assert assert_authorized(connect_via_proxy(directory, user="a", password="p")).proxy_key == NKEY
    wrong = assert_rejected(connect_via_proxy(directory, user="a", password="x"))
    assert (wrong.close_reason, wrong.proxy_key) == (CloseReason.AUTHENTICATION_FAILURE, NKEY)
    hashed = make_directory(
        authorization=AuthorizationOptions(user="a", password=HASH, proxy_required=True),
        proxies=ProxiesOptions(trusted=(NKEY,)),
    )
    check = connect_via_proxy(hashed, user="a", password="secret")
    assert isinstance(check, CheckPassword)
    assert (assert_authorized(check.on_success).proxy_key, check.on_failure.proxy_key) == (NKEY, NKEY)


def test_proxy_key_carries_over_to_second_connect() -> None:
    users = AuthorizationOptions(users=(UserOptions(user="a", password="p", proxy_required=True),))
    directory = make_directory(authorization=users, proxies=ProxiesOptions(trusted=(NKEY,)))
    result = authenticate(
        connect_options=ConnectOptions(user="a", password="p"),
        context=make_context(proxy_key=NKEY),
        directory=directory,
    )
    assert assert_authorized(result).proxy_key == NKEY


def test_untrusted_proxy_is_rejected_first() -> None:
    for directory in (
        make_directory(proxies=ProxiesOptions(trusted=(OTHER_PROXY,))),
        with_users(UserOptions(user="a", password="p"), proxies=ProxiesOptions(trusted=(OTHER_PROXY,))),
    ):
        result = assert_rejected(connect_via_proxy(directory, user="a", password="p"))
        assert result.close_reason is CloseReason.PROXY_NOT_TRUSTED
        assert (result.err_text, result.debug_texts) == ("Authorization Violation", ("proxy is not trusted",))
        assert result.log_text == 'authentication error - User "a"'
        garbled = assert_rejected(connect(directory, proxy_sig="!!!"))
        assert garbled.debug_texts == ("Proxy signature not valid base64", "proxy is not trusted")


def test_proxy_is_rejected_without_nonce() -> None:
    directory = make_directory(proxies=ProxiesOptions(trusted=(NKEY,)))
    assert assert_rejected(connect_via_proxy(directory, nonce=b"")).close_reason is CloseReason.PROXY_NOT_TRUSTED


def test_proxy_signature_is_ignored_without_trusted_proxies() -> None:
    assert assert_authorized(connect_via_proxy(make_directory())).proxy_key == ""
    required = make_directory(authorization=AuthorizationOptions(token="t", proxy_required=True))
    assert assert_rejected(connect_via_proxy(required, auth_token="t")).close_reason is CloseReason.PROXY_REQUIRED


# Account limits.


def test_account_connection_limit() -> None:
    def authorize(limit: int) -> Authorized:
        limits = AccountLimits(max_connections=limit)
        accounts = (AccountOptions(name="A", users=(UserOptions(user="a"),), limits=limits),)
        return assert_authorized(connect(make_directory(accounts=accounts), user="a"))

    assert check_connection_limit(authorize(-1), connections=1_000_000) is None
    assert check_connection_limit(authorize(2), connections=1) is None
    result = check_connection_limit(authorize(2), connections=2)
    assert result is not None
    assert result.err_text == result.log_text == "maximum account active connections exceeded"
    assert result.close_reason is CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED
    assert result.account is not None and result.account.name == "A"
    assert check_connection_limit(authorize(0), connections=0) is not None
