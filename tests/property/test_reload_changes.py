"""The shortcuts of a reload agree with sending everything and checking every connection, on seeded random changes."""

from __future__ import annotations

import random
import socket
import time
from itertools import pairwise
from typing import Any, Final

import pytest
from msgspec.structs import replace

from natsfleet.router.auth import jwt_recheck
from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import ConnectionType, ListenerKind
from natsfleet.router.auth.jwt_recheck import JwtSession, recheck_jwt_user
from natsfleet.router.auth.jwt_validation import InvalidJwtError, validate_user_jwt
from natsfleet.router.auth.recheck import Keep, ReplacePermissions, recheck
from natsfleet.router.auth.result import AuthContext, Authorized
from natsfleet.router.config.compiler import compile_router_config
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.connections.metadata import ConnectionMetadata
from natsfleet.router.lifecycle.changes import compare_configs
from natsfleet.shared.config.options.accounts import AccountLimits, AccountOptions
from natsfleet.shared.config.options.authorization import AuthorizationOptions, UserOptions
from natsfleet.shared.config.options.listeners import MqttOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission
from natsfleet.shared.process import option_edits
from natsfleet.shared.process.control import ControlChannel, Reload, Start
from natsfleet.shared.process.option_edits import EDITS_PER_PART, KeepAccounts, KeepUsers, list_edits
from tests.kit.config_files import options
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.property.linear_cost.router import plan_router

SEEDS: Final = range(5)
NAMES: Final = [f"u{at}" for at in range(8)]
LISTENERS: Final = {ListenerKind.CLIENT: ConnectionType.STANDARD, ListenerKind.MQTT: ConnectionType.MQTT}


def random_options(rng: random.Random) -> Options:
    """Return a small variation of one configuration."""

    def rarely(unusual: Any, usual: Any) -> Any:
        return unusual if rng.random() < 0.07 else usual

    users: dict[str, list[UserOptions]] = {name: [] for name in ("", "A", "B", "C")}
    for at, name in enumerate(rarely(rarely([], NAMES[::-1]), NAMES)):
        user = UserOptions(
            user=name,
            password=rarely("q", "p"),
            permissions=rarely(Permissions(publish=SubjectPermission(deny=("a",))), None),
            connection_types=rarely(("MQTT",), ()),
            proxy_required=rarely(True, False),
        )
        users[rarely(rng.choice(list(users)), list(users)[at % 4])] += rarely([], [user])
    accounts = [
        AccountOptions(name=name, users=tuple(users[name]), limits=AccountLimits(max_subscriptions=rarely(5, -1)))
        for name in rarely("CA", "ABC")
    ]
    return Options(
        authorization=AuthorizationOptions(users=tuple(users[""])),
        accounts=tuple(accounts),
        max_payload_bytes=rarely(100, 200),
        mqtt=MqttOptions(port=1883, user=NAMES[0] if rng.random() < 0.3 else "", password="p"),
    )


def compiled(loaded: Options) -> RouterConfig:
    return compile_router_config(
        loaded, identity=plan_router(loaded).identity, ports={}, synthetic_secret="S" * 8, git_commit=""
    )


@pytest.mark.parametrize("seed", SEEDS)
def test_a_role_rebuilds_the_options_that_were_sent(seed, monkeypatch):
    monkeypatch.setattr(option_edits, "EDITS_PER_PART", 3)
    rng = random.Random(seed)
    plan, ends = plan_router(random_options(rng)), socket.socketpair()
    supervisor, role = ControlChannel(ends[0].detach()), ControlChannel(ends[1].detach(), plan.options)
    supervisor.send(Start(plan=plan))
    role.receive()
    for at in range(300):
        reload = Reload(options=random_options(rng) if at % 20 else Options(), loaded_at_ns=at)
        supervisor.send(reload)
        assert role.receive() == [reload]
    supervisor.close()
    role.close()


def test_only_what_has_changed_is_sent_and_in_short_parts():
    users = tuple(UserOptions(user=f"u{at}") for at in range(1000))
    before = Options(accounts=(AccountOptions(name="A", users=users), *(AccountOptions(name=name) for name in NAMES)))
    added = UserOptions(user="new")
    after = replace(before, accounts=(AccountOptions(name="A", users=(*users, added)), *before.accounts[1:]))
    [part] = list_edits(before, after)
    assert part.edits == [KeepUsers(0, 1000), added, AccountOptions(name="A"), KeepAccounts(1, 1 + len(NAMES))]
    assert max(len(part.edits) for part in list_edits(Options(), after)) == EDITS_PER_PART


@pytest.mark.parametrize("seed", SEEDS)
def test_a_connection_that_is_not_checked_would_have_been_kept(seed):
    rng, skipped = random.Random(seed), 0
    for old, new in pairwise(compiled(random_options(rng)) for _ in range(300)):
        changes = compare_configs(old, new, {*old.directory.accounts, *new.directory.accounts})
        visited = {*changes.accounts, *(user.account for user in changes.users.values())}
        for listener, kind in LISTENERS.items():
            for name in ("", *NAMES):
                result = authenticate(
                    connect_options=ConnectOptions(user=name, password="p" if name else ""),
                    context=AuthContext(listener=listener, connection_type=kind, nonce=b"", remote_ip=""),
                    directory=old.directory,
                )
                if not isinstance(result, Authorized):
                    continue
                metadata = ConnectionMetadata(ip="", port=0, started_ns=0, connection_type=kind)
                is_visited = changes.is_general or result.account.name in visited
                if not is_visited or not changes.affects_authorization(metadata.with_authorization(result)):
                    skipped += 1
                    assert recheck(result, new.directory) == Keep()
    assert skipped > 500


OPERATOR, ACCOUNT, SIGNER = Issuer("operator"), Issuer("account"), Issuer("account")
USERS: Final = [Issuer("user") for _ in range(3)]
ISSUED_S: Final = 1000


def random_operator_options(rng: random.Random) -> Options:
    scope = {"kind": "user_scope", "key": SIGNER.public, "template": {"pub": {"allow": ["{{account-name()}}"]}}}
    variations: list[dict[str, Any]] = [
        {"name": "other"},
        {"exp": 1 << 40},
        {"limits": rng.choice([{"conn": 5}, {"leaf": 5}, {"subs": 5}, {"payload": 5}, {"disallow_bearer": True}])},
        {"default_permissions": {"pub": {"deny": ["a"]}}},
        {"signing_keys": rng.choice([[], [scope]])},
        {"exports": [{"type": "stream", "subject": "s"}]},
        {"tags": ["t"]},
    ]
    keys = [key for key in ("*", *(user.public for user in USERS)) if rng.random() < 0.3]
    claims = {"signing_keys": [SIGNER.public], "revocations": {key: ISSUED_S + rng.choice((-2, -1, 0)) for key in keys}}
    for variation in variations:
        claims |= variation if rng.random() < 0.1 else {}
    pinned = f"resolver_pinned_accounts: {SIGNER.public}\n" if rng.random() < 0.1 else ""
    preload = resolver_preload_config({ACCOUNT: account_jwt(ACCOUNT, OPERATOR, **claims)})
    return options(operator_config(OPERATOR) + pinned + preload)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_jwt_that_is_not_validated_again_would_have_given_the_same_rights(seed, monkeypatch):
    rng, now_ns, skipped = random.Random(seed), time.time_ns(), 0
    sessions = [
        JwtSession(
            jwt=user_jwt(user, issuer, members={"iat": ISSUED_S}, issuer_account=ACCOUNT.public, **claims),
            subject=user.public,
            issuer=issuer.public,
            account=ACCOUNT.public,
            remote_ip="127.0.0.1",
            listener=ListenerKind.CLIENT,
            connection_type=ConnectionType.STANDARD,
            proxy_key="",
        )
        for user, issuer, claims in zip(
            USERS,
            (ACCOUNT, ACCOUNT, SIGNER),
            ({}, {"bearer_token": True}, {"subs": 0, "data": 0, "payload": 0}),
            strict=True,
        )
    ]
    for before, after in pairwise(compiled(random_operator_options(rng)).directory for _ in range(150)):
        for session in sessions:
            try:
                user = validate_user_jwt(session.jwt, directory=before, address=session.remote_ip, now_ns=now_ns)
            except InvalidJwtError:
                continue
            outcome = recheck_jwt_user(session, before=before, after=after, now_ns=now_ns)
            with monkeypatch.context() as patch:
                patch.setattr(jwt_recheck, "_is_same_for_user", lambda *_: False)
                general = recheck_jwt_user(session, before=before, after=after, now_ns=now_ns)
            if outcome != general:
                skipped += 1
                assert outcome == Keep() and isinstance(general, ReplacePermissions)
                old, new = before.accounts[ACCOUNT.public], general.authorized.account
                assert general.authorized.user == user
                assert (
                    replace(
                        new, claims=old.claims, max_connections=old.max_connections, max_leafnodes=old.max_leafnodes
                    )
                    == old
                )
                assert new.label == old.label
    assert skipped > 10
