"""Compiling and validating the auth directory."""

from __future__ import annotations

from typing import Any

import pytest

from natsfleet.router.auth.directory import AuthDirectory, ConnectionType, ListenerKind, UserKind, compile_directory
from natsfleet.router.auth.errors import AuthConfigError
from natsfleet.shared.config.options.accounts import AccountLimits, AccountOptions
from natsfleet.shared.config.options.authorization import AuthorizationOptions, UserOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions

SECOND_NS = 1_000_000_000
NKEY = "UAB2CB576PHBBPQ5ODORRZ2LYCMWPZGWGCN2KDK7DXOIMZASKUY3RLKK"


def make_directory(**options: Any) -> AuthDirectory:
    return compile_directory(Options(**options), synthetic_secret="a1B2c3D4")


def users(*names: str, **fields: Any) -> AuthorizationOptions:
    return AuthorizationOptions(users=tuple(UserOptions(user=name, **fields) for name in names))


def account(name: str, *names: str, **fields: Any) -> AccountOptions:
    return AccountOptions(name=name, users=tuple(UserOptions(user=user) for user in names), **fields)


def test_auth_is_off_by_default() -> None:
    directory = make_directory()
    policy = directory.listeners[ListenerKind.CLIENT]
    assert not policy.auth_required and not policy.auth_advertised
    assert policy.auth_timeout_ns is None
    assert not directory.nonce_required
    assert set(directory.accounts) == {"$G", "$SYS"}
    assert directory.system_account == "$SYS"
    assert ListenerKind.WEBSOCKET not in directory.listeners


def test_authorization_users_belong_to_global_account() -> None:
    directory = make_directory(authorization=users("a"), accounts=(account("A", "b"),))
    assert (directory.users["a"].account, directory.users["b"].account) == ("$G", "A")


def test_account_limits_are_kept() -> None:
    limits = AccountLimits(max_connections=1, max_subscriptions=2, max_payload_bytes=3)
    entry = make_directory(accounts=(account("A", limits=limits),)).accounts["A"]
    assert (entry.max_connections, entry.max_subscriptions, entry.max_payload_bytes) == (1, 2, 3)


@pytest.mark.parametrize(
    ("options", "system"),
    [
        ({}, "$SYS"),
        ({"no_system_account": True}, None),
        ({"no_system_account": True, "accounts": (account("$SYS", "s"),)}, "$SYS"),
        ({"accounts": (account("S"), account("B")), "system_account": "S"}, "S"),
        ({"no_system_account": True, "accounts": (account("S"),), "system_account": "S"}, "S"),
        ({"system_account": "$G"}, "$G"),
    ],
)
def test_system_account_selection(options: dict[str, Any], system: str | None) -> None:
    directory = make_directory(**options)
    assert directory.system_account == system
    assert [name for name, entry in directory.accounts.items() if entry.is_system] == ([system] if system else [])


@pytest.mark.parametrize(
    ("options", "has_synthetic_user"),
    [
        ({"accounts": (account("$SYS", "s"),)}, True),
        ({"accounts": (account("$SYS"),)}, True),
        ({"accounts": (account("S"),), "system_account": "S"}, True),
        ({"accounts": (account("S"),), "system_account": "S", "no_system_account": True}, True),
        ({"accounts": (account("S"),)}, False),
        ({"accounts": (account("S"), account("B")), "system_account": "S"}, False),
        ({"accounts": (account("$SYS"),), "authorization": AuthorizationOptions(defined=True)}, False),
        ({"accounts": (account("$SYS"),), "authorization": AuthorizationOptions(timeout_ns=SECOND_NS)}, False),
        ({"accounts": (account("$SYS"),), "authorization": users("a")}, False),
        ({"accounts": (account("$SYS", "s"),), "no_auth_user": "s"}, False),
        ({}, False),
    ],
)
def test_synthetic_user_requires_lone_system_account(options: dict[str, Any], has_synthetic_user: bool) -> None:
    directory = make_directory(**options)
    policy = directory.listeners[ListenerKind.CLIENT]
    assert ("nats-a1B2c3D4" in directory.users) == has_synthetic_user
    if has_synthetic_user:
        assert policy.no_auth_user == "nats-a1B2c3D4"
        assert policy.auth_required and policy.auth_advertised
        assert directory.users["nats-a1B2c3D4"].account == "$G"


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"system_account": "X"}, "error resolving system account: account missing"),
        ({"system_account": "$SYS"}, "error resolving system account: account missing"),
        ({"accounts": (account("$G"),)}, '"$G" is a Reserved Account'),
        ({"no_auth_user": "q"}, 'no_auth_user: "q" present, but users/nkeys are not defined'),
        (
            {"no_auth_user": "q", "accounts": (account("A", "b"),)},
            'no_auth_user: "q" not present as user or nkey in authorization block or account configuration',
        ),
        (
            {"websocket": WebsocketOptions(no_auth_user="q"), "authorization": users("a")},
            'no_auth_user: "q" not present as user or nkey in authorization block or account configuration',
        ),
        (
            {"websocket": WebsocketOptions(user="w"), "authorization": users("a")},
            "websocket authentication username not compatible with presence of users/nkeys",
        ),
        (
            {"websocket": WebsocketOptions(token="w"), "authorization": users("a")},
            "websocket authentication token not compatible with presence of users/nkeys",
        ),
        (
            {"websocket": WebsocketOptions(jwt_cookie="zz")},
            'trusted operators or trusted keys configuration is required for JWT authentication via cookie "zz"',
        ),
        ({"authorization": AuthorizationOptions(user="a", token="t")}, "Cannot have a user/pass and token"),
        ({"authorization": users("a", "a")}, 'Duplicate user "a" detected'),
        ({"authorization": users("a"), "accounts": (account("A", "a"),)}, 'Duplicate user "a" detected'),
        (
            {"authorization": AuthorizationOptions(users=(UserOptions(nkey=NKEY), UserOptions(nkey=NKEY)))},
            f'Duplicate nkey "{NKEY}" detected',
        ),
        ({"authorization": users("a", connection_types=("FOO", "MQTT"))}, 'invalid connection types ["FOO"]'),
    ],
)
def test_conflicting_options_are_rejected(options: dict[str, Any], text: str) -> None:
    with pytest.raises(AuthConfigError) as caught:
        make_directory(**options)
    assert str(caught.value) == text


def test_connection_types_are_case_insensitive() -> None:
    entry = make_directory(authorization=users("a", connection_types=("standard", "Mqtt"))).users["a"]
    assert entry.allows(ConnectionType.STANDARD) and entry.allows(ConnectionType.MQTT)
    assert not entry.allows(ConnectionType.WEBSOCKET)
    assert make_directory(authorization=users("a")).users["a"].allows(ConnectionType.LEAFNODE)


def test_nonce_is_required_only_for_nkeys() -> None:
    assert make_directory(authorization=AuthorizationOptions(users=(UserOptions(nkey=NKEY),))).nonce_required
    assert not make_directory(authorization=users("a")).nonce_required
    assert not make_directory(authorization=AuthorizationOptions(token="t")).nonce_required


def test_no_auth_user_suppresses_auth_required() -> None:
    policy = make_directory(authorization=users("a"), no_auth_user="a").listeners[ListenerKind.CLIENT]
    assert policy.auth_required and not policy.auth_advertised


def test_websocket_always_advertises_auth_required() -> None:
    directory = make_directory(authorization=users("a"), no_auth_user="a", websocket=WebsocketOptions(port=1))
    policy = directory.listeners[ListenerKind.WEBSOCKET]
    assert policy.auth_advertised and policy.no_auth_user == "a"


def test_websocket_override_does_not_affect_client_listener() -> None:
    directory = make_directory(websocket=WebsocketOptions(port=1, user="w", password="w"))
    assert not directory.auth_required
    policy = directory.listeners[ListenerKind.WEBSOCKET]
    assert policy.auth_required and policy.single is not None and policy.single.name == "w"


def test_websocket_token_overrides_single_user() -> None:
    main = AuthorizationOptions(user="m", password="m")
    directory = make_directory(authorization=main, websocket=WebsocketOptions(port=1, token="w"))
    single = directory.listeners[ListenerKind.WEBSOCKET].single
    assert single is not None and single.kind is UserKind.TOKEN


def test_websocket_token_takes_precedence_over_user() -> None:
    single = make_directory(websocket=WebsocketOptions(user="w", token="t")).listeners[ListenerKind.WEBSOCKET].single
    assert single is not None and single.kind is UserKind.TOKEN


@pytest.mark.parametrize(
    ("options", "seconds"),
    [
        ({}, 2),
        ({"tls": TlsOptions()}, 3),
        ({"tls": TlsOptions(timeout_ns=5 * SECOND_NS)}, 6),
    ],
)
def test_default_auth_timeout(options: dict[str, Any], seconds: int) -> None:
    policy = make_directory(authorization=users("a"), **options).listeners[ListenerKind.CLIENT]
    assert policy.auth_timeout_ns == seconds * SECOND_NS


def test_configured_auth_timeout() -> None:
    for configured_ns, expected_ns in ((SECOND_NS, SECOND_NS), (0, 2 * SECOND_NS)):
        block = AuthorizationOptions(token="t", timeout_ns=configured_ns)
        directory = make_directory(authorization=block, websocket=WebsocketOptions(auth_timeout_ns=7))
        assert directory.listeners[ListenerKind.CLIENT].auth_timeout_ns == expected_ns
        assert directory.listeners[ListenerKind.WEBSOCKET].auth_timeout_ns == 7


def test_repr_hides_secrets() -> None:
    directory = make_directory(authorization=users("a", password="s3cret"))
    assert "s3cret" not in repr(directory)


def test_password_without_user_does_not_enable_auth() -> None:
    assert not make_directory(authorization=AuthorizationOptions(password="b")).auth_required
