"""Reauthorization of existing connections after a reload."""

from __future__ import annotations

from typing import Any

import pytest

from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import AuthDirectory, ConnectionType, ListenerKind, compile_directory
from natsfleet.router.auth.recheck import Close, Keep, RecheckResult, ReplacePermissions, recheck
from natsfleet.router.auth.result import AuthContext, Authorized, CheckPassword
from natsfleet.shared.config.options.accounts import AccountLimits, AccountOptions
from natsfleet.shared.config.options.authorization import AuthorizationOptions, ProxiesOptions, UserOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission
from natsfleet.shared.wire.close_reasons import CloseReason

HASH = "$2a$04$vFxE8hTXyvBZQyNcbSZrXelhVaDh6c.qsEe0KVBvjDq4mn2m9hJcO"
NKEY = "UAB2CB576PHBBPQ5ODORRZ2LYCMWPZGWGCN2KDK7DXOIMZASKUY3RLKK"
DENY = Permissions(subscribe=SubjectPermission(deny=("a.b",)))
SILENT_CLOSE = Close(err_text=None, close_reason=CloseReason.CLIENT_CLOSED)
NO_AUTH: dict[str, Any] = {}


def make_directory(**options: Any) -> AuthDirectory:
    return compile_directory(Options(**options), synthetic_secret="a1B2c3D4")


def users(*entries: UserOptions, **options: Any) -> dict[str, Any]:
    return {"authorization": AuthorizationOptions(users=entries), **options}


def single(user: str, password: str) -> dict[str, Any]:
    return {"authorization": AuthorizationOptions(user=user, password=password)}


def token(text: str) -> dict[str, Any]:
    return {"authorization": AuthorizationOptions(token=text)}


def reload(before: dict[str, Any], after: dict[str, Any], **connect_fields: Any) -> RecheckResult:
    context = AuthContext(
        listener=ListenerKind.CLIENT, connection_type=ConnectionType.STANDARD, nonce=b"", remote_ip="127.0.0.1"
    )
    result = authenticate(
        connect_options=ConnectOptions(**connect_fields), context=context, directory=make_directory(**before)
    )
    if isinstance(result, CheckPassword):
        assert isinstance(result.on_success, Authorized)
        result = result.on_success
    assert isinstance(result, Authorized)
    return recheck(result, make_directory(**after))


def violation(log_suffix: str) -> Close:
    return Close(
        err_text="Authorization Violation",
        close_reason=CloseReason.AUTHENTICATION_FAILURE,
        log_text=f"authentication error{log_suffix}",
    )


A = UserOptions(user="a", password="p")
B = UserOptions(user="b", password="p")
AS_A = {"user": "a", "password": "p"}


@pytest.mark.parametrize(
    ("options", "connect_fields"),
    [
        (NO_AUTH, {}),
        (NO_AUTH, {"user": "unknown"}),
        (users(A), AS_A),
        (users(UserOptions(user="a", password=HASH)), AS_A),
        (single("a", "p"), AS_A),
        (token("t"), {"auth_token": "t"}),
        (users(A, no_auth_user="a"), {}),
        (users(UserOptions(nkey=NKEY), no_auth_user=NKEY), {}),
        ({"accounts": (AccountOptions(name="$SYS"),)}, {}),
    ],
)
def test_unchanged_user_is_kept(options: dict[str, Any], connect_fields: dict[str, Any]) -> None:
    assert reload(options, options, **connect_fields) == Keep()
    assert reload(options, {**options, "max_connections": 9}, **connect_fields) == Keep()


def test_changed_permissions_are_replaced_in_place() -> None:
    outcome = reload(users(A), users(UserOptions(user="a", password="p", permissions=DENY)), **AS_A)
    assert isinstance(outcome, ReplacePermissions)
    assert outcome.authorized.permissions == DENY
    assert outcome.authorized.identity.user_id == "a"


def test_changed_limits_are_replaced_in_place() -> None:
    outcome = reload(NO_AUTH, {"max_payload_bytes": 9})
    assert isinstance(outcome, ReplacePermissions)
    assert outcome.authorized.limits.max_payload_bytes == 9

    def account(limits: AccountLimits) -> dict[str, Any]:
        return {"accounts": (AccountOptions(name="A", users=(A,), limits=limits),)}

    outcome = reload(account(AccountLimits()), account(AccountLimits(max_subscriptions=1)), **AS_A)
    assert isinstance(outcome, ReplacePermissions)
    assert outcome.authorized.limits.max_subscriptions == 1


@pytest.mark.parametrize(
    ("before", "after", "connect_fields", "log_suffix"),
    [
        (users(A), users(UserOptions(user="a", password="q")), AS_A, ' - User "a"'),
        (users(A), users(UserOptions(user="a", password="p", connection_types=("MQTT",))), AS_A, ' - User "a"'),
        (single("a", "p"), single("a", "q"), AS_A, ' - User "a"'),
        (token("t"), token("u"), {"auth_token": "t"}, ' - Token "[REDACTED]"'),
        (token("t"), users(A), {"auth_token": "t"}, ' - Token "[REDACTED]"'),
        (token("t"), single("a", "p"), {"auth_token": "t"}, ' - Token "[REDACTED]"'),
        (NO_AUTH, single("a", "p"), {}, ""),
        (NO_AUTH, users(A), {}, ""),
        (NO_AUTH, token("t"), {"auth_token": "x"}, ' - Token "[REDACTED]"'),
        (NO_AUTH, users(A), {"user": "a"}, ' - User "a"'),
        (users(A, no_auth_user="a"), users(UserOptions(user="a", password="q"), no_auth_user="a"), {}, ' - User "a"'),
    ],
)
def test_changed_credentials_close_with_violation(
    before: dict[str, Any], after: dict[str, Any], connect_fields: dict[str, Any], log_suffix: str
) -> None:
    assert reload(before, after, **connect_fields) == violation(log_suffix)


@pytest.mark.parametrize(
    ("before", "after", "connect_fields"),
    [
        (users(A, B), users(B), AS_A),
        (users(A), NO_AUTH, AS_A),
        (users(A), {"accounts": (AccountOptions(name="X", users=(A,)),)}, AS_A),
        (single("a", "p"), single("z", "p"), AS_A),
        (single("a", "p"), NO_AUTH, AS_A),
        (NO_AUTH, users(A), {"user": "z"}),
        (users(A, B, no_auth_user="a"), users(B), {}),
        (users(UserOptions(nkey=NKEY), no_auth_user=NKEY), users(A), {}),
        (
            {"accounts": (AccountOptions(name="$SYS"),)},
            {"accounts": (AccountOptions(name="$SYS"), AccountOptions(name="A", users=(A,)))},
            {},
        ),
    ],
)
def test_removed_or_moved_user_is_closed_silently(
    before: dict[str, Any], after: dict[str, Any], connect_fields: dict[str, Any]
) -> None:
    assert reload(before, after, **connect_fields) == SILENT_CLOSE


def test_token_client_is_kept_when_auth_is_disabled() -> None:
    outcome = reload(token("t"), NO_AUTH, auth_token="t")
    assert isinstance(outcome, ReplacePermissions)
    assert outcome.authorized.user is None


def test_single_user_is_kept_when_moved_to_user_list() -> None:
    for before, after in ((single("a", "p"), users(A)), (users(A), single("a", "p"))):
        assert isinstance(reload(before, after, **AS_A), ReplacePermissions)


def test_anonymous_client_becomes_no_auth_user() -> None:
    outcome = reload(NO_AUTH, {"accounts": (AccountOptions(name="$SYS", users=(UserOptions(user="s"),)),)})
    assert isinstance(outcome, ReplacePermissions)
    assert outcome.authorized.identity.user_id == "nats-a1B2c3D4"
    elsewhere = {"accounts": (AccountOptions(name="X", users=(A,)),), "no_auth_user": "a"}
    assert reload(NO_AUTH, elsewhere) == violation("")


def test_newly_required_proxy_closes_connection() -> None:
    required = users(UserOptions(user="a", password="p", proxy_required=True))
    outcome = reload(users(A), required, **AS_A)
    assert isinstance(outcome, Close) and outcome.close_reason is CloseReason.PROXY_REQUIRED
    block = {"authorization": AuthorizationOptions(token="t", proxy_required=True)}
    outcome = reload(token("t"), block, auth_token="t")
    assert isinstance(outcome, Close) and outcome.close_reason is CloseReason.PROXY_REQUIRED


def test_removed_proxy_closes_its_connections() -> None:
    proxies = {"proxies": ProxiesOptions(trusted=(NKEY,))}
    before = make_directory(**users(A), **proxies)
    context = AuthContext(
        listener=ListenerKind.CLIENT,
        connection_type=ConnectionType.STANDARD,
        nonce=b"",
        remote_ip="127.0.0.1",
        proxy_key=NKEY,
    )
    authorized = authenticate(connect_options=ConnectOptions(**AS_A), context=context, directory=before)
    assert isinstance(authorized, Authorized)
    required = users(UserOptions(user="a", password="p", proxy_required=True))
    assert isinstance(recheck(authorized, make_directory(**required, **proxies)), ReplacePermissions)
    for after in (make_directory(**users(A)), make_directory(**users(UserOptions(user="z")), proxies=ProxiesOptions())):
        outcome = recheck(authorized, after)
        assert isinstance(outcome, Close)
        assert (outcome.err_text, outcome.close_reason) == ("Authorization Violation", CloseReason.PROXY_NOT_TRUSTED)


def test_removed_listener_closes_its_connections() -> None:
    context = AuthContext(
        listener=ListenerKind.WEBSOCKET, connection_type=ConnectionType.WEBSOCKET, nonce=b"", remote_ip="127.0.0.1"
    )
    before = authenticate(
        connect_options=ConnectOptions(), context=context, directory=make_directory(websocket=WebsocketOptions(port=1))
    )
    assert isinstance(before, Authorized)
    assert recheck(before, make_directory()) == SILENT_CLOSE
